"""Crash reports, which record in the data directory what a child was doing when it exited.

When a child exits, the supervisor's main thread only copies the shared memory (about 300 KB). A
background thread then imports crash_file.py, builds the report from the copy and writes it. This
way a restart never waits for a report, and a hung disk cannot hang the supervisor.

The supervisor restarts a gateway however often it crashes, so reports could accumulate without
bound. Therefore at most 20 reports (REPORTS_MAX) are kept on disk, and at most 20 wait to be
written.
"""

import threading
import time
from pathlib import Path
from typing import Final

from trouped.storage.fs.failures import is_io_error
from trouped.supervisor.logs.crash_record import REPORTS_MAX, ExitRecord
from trouped.supervisor.logs.tracebacks import take_trace
from trouped.transport.shm.table import SharedTable

WRITE_SECONDS: Final = 2.0


class CrashReporter:
    """Writes a member's crash reports in the background. Called from the supervisor's thread."""

    def __init__(self, run_dir: Path, data_dir: Path) -> None:
        self.io_error: OSError | None = None
        """Set once a report has met a broken disk."""
        self._run_dir = run_dir
        self._data_dir = data_dir
        self._writing: threading.Thread | None = None
        self._lock = threading.Lock()
        self._pending_limit = threading.Semaphore(REPORTS_MAX)

    def report(self, ended: ExitRecord, shm: SharedTable) -> str:
        """Start writing a crash report in a background thread, and return the report's name.

        `shm` is a copy of the member's shared memory, taken when the child exited.
        """
        now = time.time()
        stamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime(now)) + f".{int(now % 1 * 1e3):03d}"
        name = f"{stamp}-{ended.spec.name}-{ended.incarnation}"
        if not self._pending_limit.acquire(blocking=False):
            take_trace(self._run_dir, ended.spec.name, ended.incarnation)
            return name
        self._writing = threading.Thread(
            target=self._write, args=(name, ended, shm, now), daemon=True
        )
        try:
            self._writing.start()
        except RuntimeError:  # no thread could be started, so skip the report
            self._writing = None
            self._pending_limit.release()
        return name

    def settle(self) -> None:
        """Wait up to 2 seconds for the last report to be written, before the supervisor exits."""
        if self._writing is not None:
            self._writing.join(WRITE_SECONDS)

    def _write(self, name: str, ended: ExitRecord, shm: SharedTable, now: float) -> None:
        try:
            from trouped.supervisor.logs.crash_file import write  # fails without a free descriptor

            with self._lock:
                write(self._run_dir, self._data_dir, name, ended, shm, now)
        except OSError as error:
            if not is_io_error(error):
                raise
            self.io_error = error
        finally:
            self._pending_limit.release()
