"""Delays the pruning of the newest history briefly, so that the archiver can still read it.

Without this, each compaction to the current revision would leave a gap in the backup. The delay is
bounded, so a destination that is down cannot make the database grow. Followers wait too, because
one of them continues the backup if the leader fails.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.archiver_state import ArchiverState
from trouped.transport.shm.table import SharedTable

HOLD_SECONDS: Final = 3.0
"""Less than etcdctl's timeout, because a physical compaction is answered after pruning."""
SAMPLE_SECONDS: Final = 0.1


class BackupHold:
    """Computes the revision up to which history may be pruned."""

    def __init__(self, shm: SharedTable) -> None:
        self._applier = ApplierState(shm)
        self._archiver = ArchiverState(shm)
        self._samples: deque[tuple[float, int]] = deque()  # (time, revision)
        self._old_revision = 0

    def poll(self, now: float) -> int:
        """Return the newest revision that is archived, or older than HOLD_SECONDS."""
        samples = self._samples
        if not samples or now >= samples[-1][0] + SAMPLE_SECONDS:
            samples.append((now, self._applier.revision))
        while samples[0][0] <= now - HOLD_SECONDS:
            _, self._old_revision = samples.popleft()
        return max(self._old_revision, self._archiver.archived_revision)
