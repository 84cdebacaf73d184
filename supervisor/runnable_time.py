"""The time a process could have used: that in which it ran or slept, not that in which it waited.

Where others take the processors, or a container's quota is used up, a clock says nothing about a
process that is slow to start or to answer. One that sleeps, or is stopped, has all the time there
is; one that can run and is not let has none. So what is stuck is found as soon as ever, and nobody
is killed because the machine is slow.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from trouped.base.records import frozen

NANOSECONDS: Final = 1_000_000_000


@frozen
class Thread:
    """What Linux tells of a thread: its state, and for how long it has run and waited to run."""

    state: str
    ran: float
    waited: float


def threads(pid: int) -> dict[str, Thread]:
    """Return the threads of a process by their ids; none if there is no such process."""
    found = {}
    folder = f"/proc/{pid}/task"
    with suppress(OSError):
        for name in os.listdir(folder):
            with suppress(OSError):  # it has just ended
                found[name] = _thread(f"{folder}/{name}")
    return found


def _thread(folder: str) -> Thread:
    stat = _read(f"{folder}/stat")
    fields = stat[stat.rindex(")") + 2 :].split()
    try:
        ran, waited, _ = _read(f"{folder}/schedstat").split()
    except OSError:  # a kernel without them; the state tells most of it
        return Thread(fields[0], (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), 0)
    return Thread(fields[0], int(ran) / NANOSECONDS, int(waited) / NANOSECONDS)


def _read(path: str) -> str:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(descriptor, 4096).decode("ascii", "replace")
    finally:
        os.close(descriptor)


class RunnableClock:
    """Adds up one process's own time, from look to look. Times are CLOCK_MONOTONIC, and given."""

    def __init__(
        self, pid: int, now: float, look: Callable[[int], Mapping[str, Thread]] = threads
    ) -> None:
        self.pid = pid
        self._look = look
        self._before = look(pid)
        self.looked = now
        self.seconds = 0.0
        self.ran_at = now
        """When it was last seen to have run since the look before."""

    @property
    def stopped(self) -> bool:
        """Whether it was stopped, by a signal or a debugger, at the last look."""
        return bool(self._before) and all(one.state in "Tt" for one in self._before.values())

    def look(self, now: float) -> float:
        """Look again; return the seconds since the first look that it could have used."""
        passed, self.looked = now - self.looked, now
        before, self._before = self._before, self._look(self.pid)
        ran = waited = 0.0
        for name, thread in self._before.items():
            old = before.get(name, thread)
            ran += thread.ran - old.ran
            # What it waits now is added to its figures only when it gets to run.
            waits = thread.state == "R" and thread.ran == old.ran
            waited += passed if waits else thread.waited - old.waited
        if ran > 0.0:
            self.ran_at = now
        self.seconds += min(passed, max(ran, passed - waited))
        return self.seconds
