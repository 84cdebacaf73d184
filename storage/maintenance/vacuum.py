"""Giving free pages back to the file system, a slice at a time; or all, of a member that is down.

Pages from the end of the file move into free ones, in transactions like any other; the file itself
becomes shorter when a checkpoint has copied the whole of the database's log and nobody has
committed meanwhile. Only the writer can see to that.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import apsw

from trouped.storage.db.database import generation, open_writer
from trouped.storage.db.store import SqliteStore
from trouped.storage.fs.factory import default_files
from trouped.storage.fs.failures import DISK_ERRORS, is_failed_sync
from trouped.storage.maintenance.failed_sync import note_failed_sync
from trouped.storage.read.reader import Reader

SLICE_SECONDS: Final = 0.005
SLICE_BYTES: Final = 1 << 20
"""Whichever comes first: moving a page takes microseconds, or a read of the disk; and what was
moved has to be written at the commit."""
LOG_BYTES_MAX: Final = 64 << 20
"""Of the database's log before it begins anew, where nobody else has it open."""
FAILURES: Final = (*DISK_ERRORS, apsw.CorruptError)


def vacuum_slice(store: SqliteStore) -> bool:
    """Move some pages; True when no free page is left. Opens a transaction of its own.

    Raises one of FAILURES on a full or broken disk, after which nothing has changed.
    """
    store.begin()
    try:
        end = time.monotonic() + SLICE_SECONDS
        moving = store.execute("PRAGMA incremental_vacuum")  # a row for each page
        for moved, _ in enumerate(moving, start=1):
            if moved * store.page_bytes >= SLICE_BYTES or time.monotonic() >= end:
                break
        moving.close()
        left: int = store.execute("PRAGMA freelist_count").get
        store.commit()
    except BaseException:
        store.rollback()
        raise
    return left == 0


def sizes(directory: Path) -> tuple[int, int]:
    """Return bytes of the database, or of its file if that is longer, and how many are in use."""
    reader = Reader(directory)
    size, in_use = reader.sizes()
    reader.close()
    return max(size, (directory / generation(directory)).stat().st_size), in_use


def vacuum_all(directory: Path) -> None:
    """Make the file of a database that nobody has open as short as it can be.

    Whoever is killed meanwhile loses nothing. Raises DatabaseError and one of FAILURES.
    """
    store = SqliteStore(open_writer(directory))
    try:
        while not vacuum_slice(store):
            if store.wal_bytes() >= LOG_BYTES_MAX:
                store.restart_wal()
        store.restart_wal()
    except FAILURES as error:
        if is_failed_sync(error):
            note_failed_sync(directory, default_files())
        raise
    finally:
        store.close()
