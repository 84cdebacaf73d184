"""The program that writes a backup of a running member: `save DIRECTORY PARENT > FILE`.

A gateway actor runs this program as a separate process, so that the gateway's other clients are not
delayed. DIRECTORY is the database directory, and PARENT is the gateway's process id. FILE must be
open for both reading and writing.

The program exits if the gateway dies. It also exits when the disk is nearly full, because a full
disk would block the member's writes. An error is reported as one line on standard error.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress
from io import BufferedRandom, FileIO
from pathlib import Path
from typing import TYPE_CHECKING, Final

from trouped.storage.bolt.dump import dump
from trouped.storage.fs.write_behind import begin_writing
from trouped.storage.maintenance.snapshot import SPARE_BYTES

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

NICE: Final = 8
"""The niceness (lowered CPU priority) of the backup process.

At this value the backup still gets a fifth of a CPU when all CPUs are busy. It therefore finishes,
rather than keeping its database read transaction open indefinitely.
"""
_AUTOGROUP: Final = Path("/proc/self/autogroup")
_BUFFER_BYTES: Final = 1 << 20


class WatchedFile(FileIO):
    """The backup's output file, which aborts the backup if the disk fills or the parent dies.

    Both conditions are checked before each write, which is once per megabyte.

    Each write also starts writeback at once. Otherwise dirty pages would pile up in the page cache
    until some process syncs everything. That burst would delay the syncs of the Raft log, and with
    them all puts.
    """

    def __init__(self, descriptor: int, parent: int) -> None:
        super().__init__(descriptor, "r+")
        self._parent = parent

    def write(self, data: ReadableBuffer, /) -> int:
        """Write, or raise OSError. Exit immediately if the parent process is gone."""
        if os.getppid() != self._parent:
            os._exit(1)
        disk = os.fstatvfs(self.fileno())
        if disk.f_bavail * disk.f_frsize < SPARE_BYTES + _BUFFER_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        start, written = self.tell(), super().write(data)
        begin_writing(self.fileno(), start, start + written)
        return written


def lower_priority() -> None:
    """Lower this process's CPU priority, whether Linux schedules by process or by session.

    With autogroup scheduling, a process's niceness counts only within its session, and each session
    has its own niceness. This process is alone in its session, so both are set.
    """
    os.nice(NICE)
    with suppress(OSError):  # the kernel has no autogroups, or /proc is read-only
        _AUTOGROUP.write_text(str(NICE))


def main() -> None:
    """Write a backup of the current database to standard output."""
    directory, parent = sys.argv[1:]
    lower_priority()
    try:
        with BufferedRandom(WatchedFile(1, int(parent)), _BUFFER_BYTES) as file:
            dump(Path(directory), file)
    except OSError as error:
        sys.exit(f"the data directory: {os.strerror(error.errno or errno.EIO).lower()}")


if __name__ == "__main__":
    main()
