"""Times that mean something on a busy machine: what was waited for a CPU is no part of them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import Popen, TimeoutExpired
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

from trouped.supervisor.runnable_time import Thread, threads
from trouped.transport.shm.table import Cell

if TYPE_CHECKING:
    from trouped.observe.member_view import MemberView
    from trouped.pytest_trouped.member import Member

STOLEN: Final = 8
"""The field of /proc/stat that tells for how long the host had the CPU."""
LOOK_SECONDS: Final = 0.01


class Stopwatch:
    """The time since it was made, less what this process and some others waited for a CPU.

    Who stands still, is stopped or waits for somebody else has no such excuse.
    """

    def __init__(self, others: Callable[[], Iterable[int]] = tuple) -> None:
        self._others = others
        self._stolen = _stolen()
        self._before = self._threads()
        self._last = dict(self._before)
        self.began = time.monotonic()

    @classmethod
    def of(cls, view: MemberView) -> Stopwatch:
        """Return one for what a member's actors do."""
        return cls(lambda: [view.shm.get(name, Cell.PID) for name in view.shm.names])

    @classmethod
    def over(cls, *members: Member) -> Stopwatch:
        """Return one for what members do, with all of their processes."""
        return cls(lambda: [pid for member in members for pid in member.pids()])

    @property
    def waited(self) -> float:
        """How long that thread waited for a CPU which waited longest: so much may all take longer.

        Of a few seconds with many threads the sum would excuse anything.
        """
        return max(self._waits(), default=0.0) + self._without_a_host()

    @property
    def seconds(self) -> float:
        """The time of one answer that has nothing to do with the machine."""
        passed = time.monotonic() - self.began
        return max(0.0, passed - sum(self._waits()) - self._without_a_host())

    def until_end(self, process: Popen[Any], timeout: float = 60.0) -> float:
        """Wait until a process has ended; return `seconds`. Raises TimeoutExpired."""
        while process.poll() is None:
            if time.monotonic() > self.began + timeout:
                raise TimeoutExpired(process.args, timeout)
            time.sleep(LOOK_SECONDS)
            self._look()  # nothing is left to read of who has ended
        return self.seconds

    def _look(self) -> None:
        self._last |= self._threads()

    def _waits(self) -> list[float]:
        self._look()
        nothing = Thread("S", 0.0, 0.0)
        return [
            thread.waited - self._before.get(name, nothing).waited
            for name, thread in self._last.items()
        ]

    def _threads(self) -> dict[tuple[int, str], Thread]:
        pids = {os.getpid(), *self._others()} - {0}
        return {(pid, name): thread for pid in pids for name, thread in threads(pid).items()}

    def _without_a_host(self) -> float:
        """For how long a CPU of this virtual machine stood still: nobody in it waited for that."""
        pairs = zip(self._stolen, _stolen(), strict=False)
        return max((now - before for before, now in pairs), default=0.0)


@contextmanager
def quick_folder() -> Iterator[Path]:
    """Make a folder in memory, if there can be one, for the data of a member that is timed.

    A disk that others use too may hold up one sync for a second.
    """
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with TemporaryDirectory(dir=memory) as folder:
        yield Path(folder)


def _stolen() -> list[float]:
    """Return what the host has taken of each CPU, in seconds."""
    ticks = os.sysconf("SC_CLK_TCK")
    lines = [line.split() for line in Path("/proc/stat").read_text().splitlines()]
    return [
        int(line[STOLEN]) / ticks for line in lines if line[0][:3] == "cpu" and line[0] != "cpu"
    ]
