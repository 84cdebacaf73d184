"""Telling a stuck actor from a busy one, by what it stamps into its block of the board.

Two signs: one message has been running for longer than its type may (`Cell.TAG` and
`Cell.SINCE_NS`; a table in the spec), or no turn of the loop and no message handled for
`stuck_after` seconds (every actor turns its loop ten times a second, with or without work). Pings
would tell nothing: the control thread answers for an actor that loops for ever.

What counts is the time that the process could have used (runnable_time.py): who waits for a processor is
not stuck. And what a message is allowed is time to work: a process that has been stopped (SIGSTOP,
a debugger) does none, and is found after `stuck_after` whatever it was doing.

A machine that was suspended must not have its whole troupe killed: when root itself has not run for
a while, everybody's time starts again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from trouped.actors.shared.process_state import ProcessState
from trouped.base.records import frozen, slotted
from trouped.supervisor.runnable_time import RunnableClock, Thread, threads
from trouped.supervisor.spec import ChildSpec
from trouped.transport.shm.table import SharedTable, State

ROOT_PAUSE_SECONDS: Final = 1.0
NANOSECONDS: Final = 1_000_000_000
DOUBTFUL: Final = 1 / 4
"""Of `stuck_after`: for so long a child may show nothing before its own time is counted."""
LOOKS: Final = 1 / 16
"""Of `stuck_after`: so often that is read."""


@frozen
class Stuck:
    """A child that must be replaced: for how long it has stood, in which message (0: in none)."""

    seconds: float
    tag: int


@slotted
class _Watched:
    progress: int
    since: float
    doubted: float = 0.0
    """Since when it has shown nothing, if its own time is being counted."""
    credit: float = 0.0
    """What had passed of that when the counting began."""
    own: RunnableClock | None = None
    tag: int = 0
    tag_after: float = 0.0  # the last poll that saw another tag
    polled: float = 0.0


class StuckDetector:
    """Judges children by the board. Times are CLOCK_MONOTONIC in seconds, and given."""

    def __init__(
        self, shm: SharedTable, look: Callable[[int], Mapping[str, Thread]] = threads
    ) -> None:
        self._shm = shm
        self._look = look
        self._watched: dict[str, _Watched] = {}
        self._looked = 0.0
        self.awake_since = 0.0
        """Since when root has been running without a pause."""

    def look_begins(self, now: float) -> None:
        """Begin a round of `judge`; notices when root itself did not run."""
        if now - self._looked > ROOT_PAUSE_SECONDS:
            self.awake_since = now
        self._looked = now

    def started(self, name: str, now: float) -> None:
        """Forget the incarnation before."""
        self._watched[name] = _Watched(-1, now)

    def judge(self, spec: ChildSpec, now: float) -> Stuck | None:
        """Return what is wrong with a living child; None as long as it gets on."""
        process, watched = ProcessState(self._shm, spec.name), self._watched[spec.name]
        progress = process.loops + process.handled + process.batches
        if progress != watched.progress:
            watched.progress, watched.since = progress, now
        tag = process.tag
        # A new tag may become visible before its start time, and would then inherit the age of the
        # previous message. That message cannot have ended before the poll that last saw it.
        if tag != watched.tag:
            watched.tag, watched.tag_after = tag, watched.polled
        watched.polled = now
        if process.state != State.RUNNING:
            since, allowed = watched.since, spec.start_within
        elif tag:
            since = max(process.since_ns / NANOSECONDS, watched.tag_after)
            allowed = spec.allowances.get(tag, spec.stuck_after)
        else:
            since, allowed = watched.since, spec.stuck_after
        since = max(since, self.awake_since)
        if now - since <= spec.stuck_after * DOUBTFUL:
            return None
        own = self._own_time(watched, spec, since, now)
        unread = now - own.looked
        if unread >= spec.stuck_after * LOOKS or watched.credit + own.seconds + unread > allowed:
            own.look(now)
        seconds = watched.credit + own.seconds
        stands = own.stopped and now - own.ran_at > spec.stuck_after
        return Stuck(seconds, tag) if seconds > allowed or stands else None

    def _own_time(
        self, watched: _Watched, spec: ChildSpec, since: float, now: float
    ) -> RunnableClock:
        """Return the clock of the time it could have used since it was first doubted."""
        own = watched.own
        if own is None or since != watched.doubted:
            pid = ProcessState(self._shm, spec.name).pid
            own = watched.own = RunnableClock(pid, now, self._look)
            own.ran_at = since
            watched.doubted, watched.credit = since, now - since
        return own
