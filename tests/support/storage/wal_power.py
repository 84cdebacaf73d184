"""Provides `FailingFiles`, recorded file operations whose syncs can be made to fail."""

from __future__ import annotations

from tests.support.storage.recording import RecordingFiles


class FailingFiles(RecordingFiles):
    """Recorded file operations whose syncs fail while `failing` is set."""

    failing = False

    def fdatasync(self, descriptor: int) -> None:
        if self.failing:
            raise OSError(5, "Input/output error")
        super().fdatasync(descriptor)
