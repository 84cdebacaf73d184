"""A hint to the disk: fetch now what a log is about to write over.

Both logs use their files again, and their records end anywhere. To change a part of a page that
has left the page cache the kernel first reads it, 4 KiB at a time, while the writer waits. The far
end of a log is what leaves first wherever memory is limited or reclaimed.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

PIECE_BYTES: Final = 128 << 10
"""Of a longer hint Linux may take only this much."""
AHEAD_BYTES: Final = 1 << 20
AHEAD_BYTES_MAX: Final = 16 << 20


class ReadAhead:
    """Keeps ahead of one who writes a file from its start to its end, again and again."""

    __slots__ = ("_asked", "_begin_reading", "_offset")

    def __init__(self, begin_reading: Callable[[int, int], None]) -> None:
        """`begin_reading(start, end)` gives the hint."""
        self._begin_reading = begin_reading
        self._offset = self._asked = 0

    def follow(self, offset: int) -> None:
        """The next write goes to `offset`: have two as long as the last find their pages."""
        written, self._offset = offset - self._offset, offset
        if written < 0 or not self._asked:
            written, self._asked = 0, offset
        end = offset + min(AHEAD_BYTES + 2 * written, AHEAD_BYTES_MAX)
        if end - self._asked >= PIECE_BYTES:
            self._begin_reading(max(offset, self._asked), end)
            self._asked = end


def begin_reading(descriptor: int, start: int, end: int) -> None:
    """Have bytes of an open file brought into the page cache, without waiting for them."""
    with suppress(OSError):  # only speed depends on it
        for offset in range(start, end, PIECE_BYTES):
            length = min(PIECE_BYTES, end - offset)
            os.posix_fadvise(descriptor, offset, length, os.POSIX_FADV_WILLNEED)


def begin_reading_at(path: bytes, start: int, end: int) -> None:
    """Do the same for a file by its name, if it can be opened. Drops the process's locks on it."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return
    try:
        begin_reading(descriptor, start, end)
    finally:
        os.close(descriptor)
