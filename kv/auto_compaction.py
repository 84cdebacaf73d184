"""When to compact by itself: etcd's two policies, as functions of time and revision.

periodic  keeps the history of the last `retention`: revisions are noted ten times per interval (the
          retention, at most an hour), and once the window is full the oldest is compacted away.
revision  every five minutes keeps the last `retention` revisions.

Every member is polled all the time, whoever leads: who begins to lead knows as much as who led
before. Neither policy knows a clock: seconds come in, a revision to compact to comes out.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol

HOUR_SECONDS: Final = 3600.0
REVISION_INTERVAL_SECONDS: Final = 300.0
SAMPLES_PER_INTERVAL: Final = 10
WINDOW_MAX: Final = 1 << 30
"""Samples: 12,000 years of them. A longer retention would overflow a deque's length."""
_MILLISECONDS: Final = 1000


class AutoCompaction(Protocol):
    """What the compactor asks of a policy; `mode` is etcd's name of it.

    Times are seconds of one clock, >= 0. `next_poll` is when `poll` does something next.
    """

    mode: str
    next_poll: float

    @property
    def next_run(self) -> float | None:
        """When it may compact next; None before the first poll."""

    def poll(self, now: float, revision: int, compacted: int, *, leads: bool) -> int | None:
        """Return the revision to compact to, if it is time and this member leads; else None.

        `compacted` is up to where history is gone already.
        """

    def notes(self) -> list[int]:
        """Return what a successor on the same clock needs to go on, the least needed last."""

    def resume(self, notes: Sequence[int]) -> None:
        """Go on from a predecessor's notes; some may be missing at their end."""


class Periodic:
    """etcd's v3compactor.Periodic. Invariant: noted revisions are in the order of time."""

    mode = "periodic"

    def __init__(self, retention: float) -> None:
        """`retention` in seconds, > 0."""
        assert retention > 0
        self._step = min(retention, HOUR_SECONDS) / SAMPLES_PER_INTERVAL
        self._window = min(max(1, int(retention / self._step)) + 1, WINDOW_MAX)
        self._noted: deque[int] = deque(maxlen=self._window)
        self.next_poll = 0.0
        self._rest = 0  # notes until an interval has passed since the last compaction
        self._asked = 0  # compact to here; asked for again until it is done

    def poll(self, now: float, revision: int, compacted: int, *, leads: bool) -> int | None:
        """Note the revision when it is time; compact to the oldest once the window is full."""
        if now < self.next_poll:
            return None
        self.next_poll = now + self._step
        self._noted.append(revision)
        self._rest = max(0, self._rest - 1)
        if self._asked and compacted >= self._asked:
            self._asked = 0
            self._rest = SAMPLES_PER_INTERVAL - 1  # it was asked for a note ago
        if not leads or self._rest or len(self._noted) < self._window:
            return None
        target = self._noted[0]
        if target <= compacted:
            return None
        self._asked = target
        return target

    @property
    def next_run(self) -> float | None:
        """When the window is full and an interval has passed."""
        if not self._noted:
            return None
        rest = SAMPLES_PER_INTERVAL if self._asked else self._rest
        missing = max(rest, self._window - len(self._noted), 1) - 1
        return self.next_poll + missing * self._step

    def notes(self) -> list[int]:
        """Return when to note next, the state of the interval, and revisions, newest first."""
        due = int(self.next_poll * _MILLISECONDS)
        return [due, self._rest, self._asked, *reversed(self._noted)]

    def resume(self, notes: Sequence[int]) -> None:
        """See AutoCompaction. What was not noted in between leaves more history, never less."""
        due, self._rest, self._asked, *revisions = notes
        self.next_poll = due / _MILLISECONDS
        self._noted.extend(reversed(revisions))


class Revision:
    """etcd's v3compactor.Revision."""

    mode = "revision"

    def __init__(self, retention: int) -> None:
        """`retention` in revisions, > 0."""
        assert retention > 0
        self._retention = retention
        self.next_poll = 0.0

    def poll(self, now: float, revision: int, compacted: int, *, leads: bool) -> int | None:
        """Every five minutes compact to `retention` revisions ago."""
        if now < self.next_poll:
            return None
        is_first, self.next_poll = not self.next_poll, now + REVISION_INTERVAL_SECONDS
        target = revision - self._retention
        return target if leads and not is_first and target > max(0, compacted) else None

    @property
    def next_run(self) -> float | None:
        """When the interval has passed."""
        return self.next_poll or None

    def notes(self) -> list[int]:
        """Return when the interval ends."""
        return [int(self.next_poll * _MILLISECONDS)]

    def resume(self, notes: Sequence[int]) -> None:
        """See AutoCompaction."""
        self.next_poll = notes[0] / _MILLISECONDS


def policy(seconds: float, revisions: int) -> AutoCompaction | None:
    """Return the policy that keeps so many seconds, or so many revisions, of history; 0 is off."""
    if seconds > 0:
        return Periodic(seconds)
    return Revision(revisions) if revisions > 0 else None
