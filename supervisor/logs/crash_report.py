"""Crash reports: what a child was doing when it ended, kept in the data directory.

Root only copies the board, some 300 KB: a restart must not wait for a report, and a disk that hangs
must not hang root. A thread does the rest (crash_file.py), and loads what that takes. REPORTS_MAX
are kept, and at most as many wait for the disk: a gateway may crash any number of times.
"""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import Final

from trouped.base.records import frozen
from trouped.supervisor.logs.tracebacks import take_trace
from trouped.supervisor.spec import ChildSpec
from trouped.supervisor.strategy import Escalate, Restart
from trouped.transport.shm.table import SharedTable

REPORTS_MAX: Final = 20
WRITE_SECONDS: Final = 2.0


@frozen(kw_only=True)
class Ended:
    """A child that has ended, as root knows it."""

    spec: ChildSpec
    incarnation: int
    pid: int
    reason: str
    restarts_used: int
    decision: Restart | Escalate
    stuck_seconds: float = 0.0
    """For how long root had found it stuck before it killed it; 0 if it did not."""


class CrashReporter:
    """Writes the reports of one member. Used by root's thread."""

    def __init__(self, run_dir: Path, data_dir: Path) -> None:
        self._run_dir = run_dir
        self._data_dir = data_dir
        self._writing: threading.Thread | None = None
        self._lock = threading.Lock()
        self._room = threading.Semaphore(REPORTS_MAX)

    def report(self, ended: Ended, shm: SharedTable) -> str:
        """Have a report written; `shm` is a copy from when it ended. Return its name."""
        now = time.time()
        stamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime(now)) + f".{int(now % 1 * 1e3):03d}"
        name = f"{stamp}-{ended.spec.name}-{ended.incarnation}"
        if not self._room.acquire(blocking=False):
            take_trace(self._run_dir, ended.spec.name, ended.incarnation)
            return name
        self._writing = threading.Thread(
            target=self._write, args=(name, ended, shm, now), daemon=True
        )
        try:
            self._writing.start()
        except RuntimeError:  # no thread to be had: there is no report then
            self._writing = None
            self._room.release()
        return name

    def settle(self) -> None:
        """Give the last report a moment: root is about to end."""
        if self._writing is not None:
            self._writing.join(WRITE_SECONDS)

    def _write(self, name: str, ended: Ended, shm: SharedTable, now: float) -> None:
        from trouped.supervisor.logs.crash_file import write

        try:
            with self._lock:
                write(self._run_dir, self._data_dir, name, ended, shm, now)
        finally:
            self._room.release()


def in_words(decision: Restart | Escalate) -> str:
    """Say what the supervisor does about it."""
    if isinstance(decision, Escalate):
        return f"stop the member with exit code {decision.exit_code}"
    return f"restart in {decision.delay:.3f} s" if decision.delay else "restart at once"
