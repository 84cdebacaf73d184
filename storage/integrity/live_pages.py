"""Checks pages of the database file on the disk, while the member runs.

A page may look damaged because a checkpoint is writing it, has skipped it, or was cut off by a
power loss. It *is* damaged if a complete checkpoint changes nothing about that.
"""

from __future__ import annotations

import os
from functools import partial

from trouped.storage.db.database import DamagedDatabaseError, DiskFullError
from trouped.storage.fs.failures import is_failed_read
from trouped.storage.fs.files import Files
from trouped.storage.integrity.pages import Pages
from trouped.storage.maintenance.checkpoint import Checkpointer


def check_pages(checkpointer: Checkpointer, files: Files, start: int, length: int) -> int | None:
    """Check a range of whole pages; return the offset at which to go on, or None at the end."""
    size = checkpointer.size()
    length = min(length, size - start)
    if length > 0 and (suspects := _suspects(checkpointer, files, start, length)):
        try:
            if checkpointer.run().durable_index is None:
                return start
        except DiskFullError:
            return start
        if damaged := suspects & _suspects(checkpointer, files, start, length):
            name, (offset, _) = checkpointer.generation, min(damaged)
            raise DamagedDatabaseError(f"{name}: the page at offset {offset} is damaged")
    return start + length if start + length < size else None


def _suspects(
    checkpointer: Checkpointer, files: Files, start: int, length: int
) -> set[tuple[int, bytes]]:
    """Return the offset and content of each page in a range that looks damaged."""
    descriptor = checkpointer.descriptor
    pages = Pages(partial(os.pread, descriptor))
    step = pages.page_bytes
    try:
        data = files.pread(descriptor, length, start)
    except OSError as error:
        if not is_failed_read(error):
            raise
        data = b"".join(  # a bad sector is harmless where it holds no data
            bytes(step) if pages.is_unused(offset) else files.pread(descriptor, step, offset)
            for offset in range(start, start + length, step)
        )
    size = checkpointer.size()  # a defragmentation may have given up the last pages
    return {
        (offset, data[offset - start : offset - start + step])
        for offset in pages.damaged(data, start)
        if offset < size
    }
