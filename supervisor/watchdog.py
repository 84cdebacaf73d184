"""Distinguishes a stuck actor from a busy one, by the progress it records in shared memory.

An actor is stuck in either of two cases:

- It has been handling one message for longer than the message's type allows. The actor records the
  type in `Cell.TAG` and the start time in `Cell.SINCE_NS`. The time limits per type are the
  `allowances` of its ChildSpec.
- It has neither completed an event-loop iteration nor handled a message for `stuck_after` seconds.
  Even an idle actor iterates at least once a second.

Pinging the actor would not work, because a separate thread answers control commands even while the
actor's main thread spins forever.

Time that an actor spends waiting for a CPU does not count (runnable_time.py). A process that is
stopped by SIGSTOP or a debugger cannot be doing slow work, so it does not get the longer limits in
`allowances`. It counts as stuck after `stuck_after`, whatever message it was handling.

After the machine resumes from suspend, every actor could appear to be stuck. All timers therefore
restart whenever the supervisor itself has not run for more than a second.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from trouped.actors.shared.process_state import ProcessState
from trouped.base.records import frozen
from trouped.supervisor.runnable_time import RunnableClock, Thread, threads
from trouped.supervisor.spec import ChildSpec
from trouped.transport.shm.table import SharedTable, State

SUPERVISOR_PAUSE_SECONDS: Final = 1.0
NANOSECONDS: Final = 1_000_000_000
SUSPECT_FRACTION: Final = 1 / 4
"""How long an actor may stall before it is watched closely, as a fraction of `stuck_after`.

From then on, the watchdog measures the stall with a RunnableClock, which excludes waits for a CPU.
"""
SAMPLE_FRACTION: Final = 1 / 16
"""How often a stalled actor's RunnableClock is updated, as a fraction of `stuck_after`."""


@frozen
class Stuck:
    """The finding that a child is stuck.

    `seconds` is how long the child has made no progress. `tag` is the wire tag of the message type
    that it is handling, or 0 if it is handling no message.
    """

    seconds: float
    tag: int


@dataclass(slots=True)
class _Watched:
    process: ProcessState
    progress: int
    since: float
    stalled_since: float = 0.0
    """The time at which the actor stopped making progress, for the stall that `clock` measures."""
    credit: float = 0.0
    """The wall-clock seconds for which the actor had already stalled when `clock` was started."""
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
        self.has_suspect = False
        """Whether this round has found a child that must be watched closely."""
        self.awake_since = 0.0
        """The time since which the supervisor has been running without a pause."""

    def begin_round(self, now: float) -> None:
        """Note that the supervisor is about to call `check` for each of its children.

        If the previous such pass was more than a second ago, the supervisor itself was paused, for
        example by a machine suspend. The time before `now` then does not count against any child.
        """
        if now - self._last_round > SUPERVISOR_PAUSE_SECONDS:
            self.awake_since = now
        self._last_round, self.has_suspect = now, False

    def started(self, name: str, now: float) -> None:
        """Reset the progress tracking of the child `name`, because it has been started anew."""
        self._watched[name] = _Watched(ProcessState(self._shm, name), -1, now)

    def check(self, spec: ChildSpec, now: float) -> Stuck | None:
        """Return Stuck if a running child has exceeded its time limit, or else None."""
        watched = self._watched[spec.name]
        process = watched.process
        progress = process.progress
        if progress != watched.progress:
            watched.progress, watched.since = progress, now
        tag = process.tag
        # The actor's new message tag may become visible before the new start time does. The new
        # message would then seem as old as the previous one. To prevent that, a message is taken to
        # have started no earlier than the last poll that saw the previous tag.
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
        self.has_suspect = True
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
        """Return the clock that measures how long a child has made no progress since `since`.

        A new clock is started if this stall is not being measured yet.
        """
        clock = watched.clock
        if clock is None or since != watched.stalled_since:
            clock = watched.clock = RunnableClock(watched.process.pid, now, self._read_threads)
            clock.ran_at = since
            watched.stalled_since, watched.credit = since, now - since
        return clock
