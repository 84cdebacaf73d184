"""Delays the pruning of the newest history briefly, so that the archiver can still read it.

Without this, each compaction to the current revision would leave a gap in the backup. The archiver
uploads as soon as it sees such a compaction. The delay is bounded, so a destination that is down
cannot make the database grow. Followers wait too, because one of them continues the backup if the
leader fails.
"""

from __future__ import annotations

from collections import deque
from typing import Final

HOLD_SECONDS: Final = 3.0
"""Less than etcdctl's timeout, because a physical compaction is answered after pruning."""
UPLOAD_SECONDS: Final = 1.0
"""A revision normally is in the backup this long after the end of its --backup-interval."""
SAMPLES: Final = 30


class _Delay:
    """Tells which value a growing number had some seconds ago, or a little earlier."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._samples: deque[tuple[float, int]] = deque()  # (time, value)
        self._old_value = 0

    def poll(self, now: float, value: int) -> int:
        samples = self._samples
        if not samples or now >= samples[-1][0] + self._seconds / SAMPLES:
            samples.append((now, value))
        while samples and samples[0][0] <= now - self._seconds:
            _, self._old_value = samples.popleft()
        return self._old_value


class BackupHold:
    """Computes the revision up to which history may be pruned. The caller supplies the time."""

    def __init__(self, interval_seconds: float) -> None:
        self._written = _Delay(max(HOLD_SECONDS, interval_seconds + UPLOAD_SECONDS))
        self._compacted = _Delay(HOLD_SECONDS)

    def poll(self, now: float, *, revision: int, compacted: int, archived: int) -> int:
        """Return the part of a compaction that is archived, should be, or has waited enough."""
        waited = max(self._written.poll(now, revision), self._compacted.poll(now, compacted))
        return min(compacted, max(archived, waited))
