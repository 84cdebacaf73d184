"""Time measurements that stay meaningful on a busy machine, by excluding waits for a CPU."""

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
"""The index of the steal time in a /proc/stat line."""
POLL_SECONDS: Final = 0.01


class Stopwatch:
    """Measures elapsed time minus the time that this process and `others` waited for a CPU.

    Time spent sleeping, stopped or blocked on another process still counts.
    """

    def __init__(self, others: Callable[[], Iterable[int]] = tuple) -> None:
        self._others = others
        self._stolen = _stolen()
        self._before = self._threads()
        self._last = dict(self._before)
        self.began = time.monotonic()

    @classmethod
    def of(cls, view: MemberView) -> Stopwatch:
        """Return a stopwatch that covers a member's actors."""
        return cls(lambda: [view.shm.get(name, Cell.PID) for name in view.shm.names])

    @classmethod
    def over(cls, *members: Member) -> Stopwatch:
        """Return a stopwatch that covers all processes of the given members."""
        return cls(lambda: [pid for member in members for pid in member.pids()])

    @property
    def waited(self) -> float:
        """The longest time that any one thread waited for a CPU, plus steal time.

        This bounds the delay that load can explain. The sum over many threads would excuse anything
        after a few seconds.
        """
        return max(self._waits(), default=0.0) + self._steal_seconds()

    @property
    def seconds(self) -> float:
        """The elapsed time minus all threads' CPU waits and steal time; for timing one request."""
        passed = time.monotonic() - self.began
        return max(0.0, passed - sum(self._waits()) - self._steal_seconds())

    def until_end(self, process: Popen[Any], timeout: float = 60.0) -> float:
        """Wait until a process exits, and return `seconds`. Raises TimeoutExpired."""
        while process.poll() is None:
            if time.monotonic() > self.began + timeout:
                raise TimeoutExpired(process.args, timeout)
            time.sleep(POLL_SECONDS)
            self._sample()  # its statistics disappear when it exits
        return self.seconds

    def _sample(self) -> None:
        self._last |= self._threads()

    def _waits(self) -> list[float]:
        self._sample()
        nothing = Thread("S", 0.0, 0.0)
        return [
            thread.waited - self._before.get(name, nothing).waited
            for name, thread in self._last.items()
        ]

    def _threads(self) -> dict[tuple[int, str], Thread]:
        pids = {os.getpid(), *self._others()} - {0}
        return {(pid, name): thread for pid in pids for name, thread in threads(pid).items()}

    def _steal_seconds(self) -> float:
        """Return the largest steal time of any CPU, which threads' wait times do not include."""
        pairs = zip(self._stolen, _stolen(), strict=False)
        return max((now - before for before, now in pairs), default=0.0)


@contextmanager
def quick_folder() -> Iterator[Path]:
    """Yield a temporary directory, in memory if possible, for a member whose latency is measured.

    On a shared disk, a single sync may take a second.
    """
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with TemporaryDirectory(dir=memory) as folder:
        yield Path(folder)


def _stolen() -> list[float]:
    """Return each CPU's steal time in seconds."""
    ticks = os.sysconf("SC_CLK_TCK")
    lines = [line.split() for line in Path("/proc/stat").read_text().splitlines()]
    return [
        int(line[STOLEN]) / ticks for line in lines if line[0][:3] == "cpu" and line[0] != "cpu"
    ]
