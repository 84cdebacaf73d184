"""The program that streams a backup of a running member: `save DIRECTORY RAFT_LOG PARENT`.

A gateway actor runs this program as a separate process, so that the gateway's other clients are not
delayed. The arguments are the directories of the database and the Raft log, and the gateway's
process id. Standard output is a pipe, which gets `Export.preamble`, and then the backup.

A slow client must not keep the read transaction open. If the pipe drains slowly, the rest of the
backup goes to the *spill file*, as soon as the volume has room for it. That file is passed in place
of standard input.

The program exits if the gateway dies. An error is reported as one line on standard error.
"""

import errno
import fcntl
import os
import select
import sys
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import IO, Final, NoReturn

from trouped.environment import env
from trouped.storage.bolt.dump import Export, exporting
from trouped.storage.bolt.headroom import Headroom
from trouped.storage.fs.failures import IO_ERROR_EXIT_CODE, is_io_error
from trouped.storage.fs.write_behind import begin_writing

NICE: Final = 8
"""The niceness (lowered CPU priority) of the backup process.

At this value the backup still gets a fifth of a CPU when all CPUs are busy. It therefore finishes,
rather than keeping its database read transaction open indefinitely.
"""
_AUTOGROUP: Final = Path("/proc/self/autogroup")
PATIENCE_SECONDS: Final = 1.0
"""A client is slow once the pipe has been full for this much longer than it has had room."""
_WAIT_SECONDS: Final = 0.1
_PIPE_BYTES: Final = 1 << 20


def stream(export: Export, pipe: int, headroom: Headroom) -> Iterable[bytes]:
    """Write a backup to a pipe until its reader proves slow; return the chunks to spill."""
    os.write(pipe, export.preamble)
    os.set_blocking(pipe, False)
    left, began, waited = export.size, env.monotonic(), 0.0
    for chunk in export.chunks:
        rest = memoryview(chunk)
        while rest:
            try:
                written = os.write(pipe, rest)
                rest, left = rest[written:], left - written
            except BlockingIOError:
                now = env.monotonic()
                worked = now - began - waited
                if waited > worked + PATIENCE_SECONDS and headroom.fits(left):
                    return chain([bytes(rest)], export.chunks)
                select.select([], [pipe], [], _WAIT_SECONDS)
                waited += env.monotonic() - now
    return ()


def spill(chunks: Iterable[bytes], file: IO[bytes], headroom: Headroom, parent: int) -> None:
    """Write to a temporary file. Raises OSError if space runs short; exits if the parent is gone.

    Each write starts writeback at once. Otherwise dirty pages would pile up in the page cache until
    some process syncs everything. That burst would delay the syncs of the Raft log, and all puts.
    """
    for chunk in chunks:
        if os.getppid() != parent:
            os._exit(1)
        if headroom.is_exhausted():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        start = file.tell()
        file.write(chunk)
        file.flush()
        begin_writing(file.fileno(), start, start + len(chunk))


def lower_priority() -> None:
    """Lower this process's CPU priority, whether Linux schedules by process or by session.

    With autogroup scheduling, a process's niceness counts only within its session, and each session
    has its own niceness. This process is alone in its session, so both are set.
    """
    os.nice(NICE)
    with suppress(OSError):  # the kernel has no autogroups, or /proc is read-only
        _AUTOGROUP.write_text(str(NICE))


def exit_after(error: OSError) -> NoReturn:
    """Report an error of the data directory. A broken disk has its own exit code."""
    sys.stderr.write(f"the data directory: {(error.strerror or str(error)).lower()}\n")
    sys.exit(IO_ERROR_EXIT_CODE if is_io_error(error) else 1)


def main() -> None:
    """Write a backup of the current database to standard output."""
    directory, raft_log, parent = sys.argv[1:]
    lower_priority()
    with suppress(OSError):  # only speed depends on it
        fcntl.fcntl(1, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
    try:
        headroom = Headroom(Path(directory), Path(raft_log))
        with exporting(Path(directory)) as export, open(0, "wb") as file:
            spill(stream(export, 1, headroom), file, headroom, int(parent))
    except OSError as error:
        exit_after(error)


if __name__ == "__main__":
    main()
