"""A hint to the disk: begin now with what would have to be written at the next sync anyway.

What is written and not synced waits in the page cache, and a sync sends all of it to the disk at
once. Whoever syncs another file meanwhile, be it a few bytes, waits behind it.
"""

from __future__ import annotations

import ctypes
import os
import time
from pathlib import Path
from typing import Final

_WRITE: Final = 2
_WRITE_AND_WAIT: Final = 1 | _WRITE | 4
_libc: Final = ctypes.CDLL(None)
_PIECE_BYTES: Final = 4 << 20
_SHORT_SECONDS: Final = 0.0005
"""A piece that took less had nothing to write."""
_SECONDS_MAX: Final = 1.0


def begin_writing(descriptor: int, start: int = 0, end: int = 0) -> bool:
    """Have the bytes from `start` to `end` of an open file written, without waiting for it.

    Without numbers: all that it holds. Nothing is durable by it: what the disk fails to write is
    told by the next sync. So nobody need care whether the hint is taken, which is returned.
    """
    return _sync_file_range(descriptor, start, end, _WRITE)


def begin_writing_at(path: Path, start: int, end: int) -> bool:
    """Do the same for a file by its name; the hint is not taken if it has gone."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return begin_writing(descriptor, start, end)
    finally:
        os.close(descriptor)


def write_in_pieces(descriptor: int) -> None:
    """Write all that an open file holds, as begin_writing does, but so that others' syncs get by.

    Waits for each piece, and as long again for them; what is left after a second goes together.
    """
    size = os.fstat(descriptor).st_size
    end = time.monotonic() + _SECONDS_MAX
    for start in range(0, size, _PIECE_BYTES):
        begun = time.monotonic()
        if begun >= end:
            begin_writing(descriptor, start, size)
            return
        _sync_file_range(descriptor, start, start + _PIECE_BYTES, _WRITE_AND_WAIT)
        took = time.monotonic() - begun
        if took > _SHORT_SECONDS:
            time.sleep(took)


def _sync_file_range(descriptor: int, start: int, end: int, flags: int) -> bool:
    offset, length = ctypes.c_int64(start), ctypes.c_int64(end - start)
    failed: int = _libc.sync_file_range(descriptor, offset, length, flags)
    return not failed


def descriptor_of(path: Path) -> int:
    """Return the descriptor by which this process has a file open.

    For a database: opened once more and closed, it would lose the locks that SQLite holds on it.
    Raises LookupError.
    """
    wanted = path.stat()
    for name in os.listdir("/proc/self/fd"):
        try:
            if os.path.samestat(os.fstat(int(name)), wanted):
                return int(name)
        except OSError:  # closed since: the one of the listing
            continue
    raise LookupError(path)
