"""Large files give back their space little by little.

Where a file system is mounted with `discard` the disk is told of all that is freed, and takes 40 ms
for 100 MB; the log, and whoever puts, waits behind it.
"""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path
from typing import Final

from trouped.storage.fs.files import Files

FREED_AT_ONCE: Final = 4 << 20
PAUSE_SECONDS: Final = 0.02


def free_gradually(descriptor: int) -> None:
    """Shorten a file that has no name any more, from its end. Takes its time."""
    size = os.fstat(descriptor).st_size
    while size > FREED_AT_ONCE:
        size -= FREED_AT_ONCE
        os.ftruncate(descriptor, size)
        time.sleep(PAUSE_SECONDS)


def unlink_gradually(path: Path, files: Files) -> threading.Thread | None:
    """Remove a file that nobody has open; the thread returned frees its space, if it is large."""
    if path.stat().st_size <= FREED_AT_ONCE:
        files.unlink(path)
        return None
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    files.unlink(path)
    thread = threading.Thread(target=_free, args=(descriptor,), name="free-space", daemon=True)
    thread.start()
    return thread


def _free(descriptor: int) -> None:
    try:
        free_gradually(descriptor)
    finally:
        os.close(descriptor)
