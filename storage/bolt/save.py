"""The program that writes a backup of a running member: `save DIRECTORY PARENT > FILE`.

A gateway runs it as a process of its own, so that none of its clients waits for that work. FILE is
open for reading too. It ends by itself when the gateway has gone, or before the disk is full: then
puts would stop. What went wrong is one line on standard error.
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
"""Where all CPUs are busy it still gets a fifth of one: the transaction must come to its end."""
_AUTOGROUP: Final = Path("/proc/self/autogroup")
_BUFFER_BYTES: Final = 1 << 20


class WatchedFile(FileIO):
    """Looks at disk and parent before each write; there is one for each megabyte.

    What is written goes to the disk at once: left in the page cache until somebody on this machine
    syncs everything, all of it would stand before the log that puts wait for.
    """

    def __init__(self, descriptor: int, parent: int) -> None:
        super().__init__(descriptor, "r+")
        self._parent = parent

    def write(self, data: ReadableBuffer, /) -> int:
        """Write, or raise OSError; leave at once if nobody waits for the file."""
        if os.getppid() != self._parent:
            os._exit(1)
        disk = os.fstatvfs(self.fileno())
        if disk.f_bavail * disk.f_frsize < SPARE_BYTES + _BUFFER_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        start, written = self.tell(), super().write(data)
        begin_writing(self.fileno(), start, start + written)
        return written


def stand_back() -> None:
    """Take what others leave of the CPUs, whether Linux shares them out by process or by session.

    By session (autogroup) a process's niceness counts within its own alone, and sessions have one
    as well; this process is the only one of its session.
    """
    os.nice(NICE)
    with suppress(OSError):  # this Linux has no such groups, or /proc is read-only
        _AUTOGROUP.write_text(str(NICE))


def main() -> None:
    """Write what the database holds now to standard output."""
    directory, parent = sys.argv[1:]
    stand_back()
    try:
        with BufferedRandom(WatchedFile(1, int(parent)), _BUFFER_BYTES) as file:
            dump(Path(directory), file)
    except OSError as error:
        sys.exit(f"the data directory: {os.strerror(error.errno or errno.EIO).lower()}")


if __name__ == "__main__":
    main()
