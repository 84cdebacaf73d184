"""Distinguishes a stuck actor from a busy one, by the progress it records in shared memory.

An actor is stuck if one message has been running longer than its type allows (`Cell.TAG` and
`Cell.SINCE_NS`, against the spec's `allowances`). It is also stuck if it has neither completed an
event-loop iteration nor handled a message for `stuck_after` seconds; even an idle actor iterates
ten times a second. Pings would not work, because the control thread answers them even while the
actor's own thread spins forever.

Only runnable time counts (runnable_time.py), so an actor that waits for a CPU is not stuck. An
allowance is time for doing work: a process that is stopped (SIGSTOP, a debugger) does none, and is
detected after `stuck_after` whatever it was doing.

Suspending the machine must not get every actor killed, so all timers restart when the supervisor
itself has not run for a while.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from trouped.actors.shared.process_state import ProcessState
from trouped.base.records import frozen, slotted
from trouped.supervisor.runnable_time import RunnableClock, Thread, threads
from trouped.supervisor.spec import ChildSpec
from trouped.transport.shm.table import SharedTable, State

SUPERVISOR_PAUSE_SECONDS: Final = 1.0
NANOSECONDS: Final = 1_000_000_000
SUSPECT_FRACTION: Final = 1 / 4
"""The fraction of `stuck_after` without progress after which runnable time is measured."""
SAMPLE_FRACTION: Final = 1 / 16
"""The interval between samples of runnable time, as a fraction of `stuck_after`."""


@frozen
class Stuck:
    """A stuck child: how long it has made no progress, and its current message's tag (0: none)."""

    seconds: float
    tag: int


@slotted
class _Watched:
    progress: int
    since: float
    stalled_since: float = 0.0
    """When the stall that `clock` is measuring began."""
    credit: float = 0.0
    """The wall-clock length of that stall when the measurement started."""
    clock: RunnableClock | None = None
    tag: int = 0
    tag_after: float = 0.0  # the last poll that saw another tag
    polled: float = 0.0


class StuckDetector:
    """Finds stuck children by polling shared memory. The caller supplies CLOCK_MONOTONIC times."""

    def __init__(
        self, shm: SharedTable, read_threads: Callable[[int], Mapping[str, Thread]] = threads
    ) -> None:
        self._shm = shm
        self._read_threads = read_threads
        self._watched: dict[str, _Watched] = {}
        self._last_round = 0.0
        self.awake_since = 0.0
        """The time since which the supervisor has been running without a pause."""

    def begin_round(self, now: float) -> None:
        """Start a round of `check` calls, and detect whether the supervisor itself was paused."""
        if now - self._last_round > SUPERVISOR_PAUSE_SECONDS:
            self.awake_since = now
        self._last_round = now

    def started(self, name: str, now: float) -> None:
        """Reset a child's state when a new incarnation starts."""
        self._watched[name] = _Watched(-1, now)

    def check(self, spec: ChildSpec, now: float) -> Stuck | None:
        """Return Stuck if a running child has exceeded its time limit, or else None."""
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
        if now - since <= spec.stuck_after * SUSPECT_FRACTION:
            return None
        clock = self._stall_clock(watched, spec, since, now)
        unsampled = now - clock.updated_at
        if (
            unsampled >= spec.stuck_after * SAMPLE_FRACTION
            or watched.credit + clock.seconds + unsampled > allowed
        ):
            clock.update(now)
        seconds = watched.credit + clock.seconds
        frozen_too_long = clock.stopped and now - clock.ran_at > spec.stuck_after
        return Stuck(seconds, tag) if seconds > allowed or frozen_too_long else None

    def _stall_clock(
        self, watched: _Watched, spec: ChildSpec, since: float, now: float
    ) -> RunnableClock:
        """Return the clock for the stall that began at `since`, starting it if necessary."""
        clock = watched.clock
        if clock is None or since != watched.stalled_since:
            pid = ProcessState(self._shm, spec.name).pid
            clock = watched.clock = RunnableClock(pid, now, self._read_threads)
            clock.ran_at = since
            watched.stalled_since, watched.credit = since, now - since
        return clock
