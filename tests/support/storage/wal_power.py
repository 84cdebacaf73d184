"""Shared by the tests of power and other test modules."""

from __future__ import annotations

from trouped.storage.fs.recording import RecordingFiles


class FailingFiles(RecordingFiles):
    """A disk whose syncs fail from a moment on."""

    failing = False

    def fdatasync(self, descriptor: int) -> None:
        if self.failing:
            raise OSError(5, "Input/output error")
        super().fdatasync(descriptor)
