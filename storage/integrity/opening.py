"""The checks and repairs that come before any process opens a member's database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from trouped.storage.db.checksum_markers import are_checksums_current, mark_checksums
from trouped.storage.db.database import CURRENT, DamagedDatabaseError, exists, generation
from trouped.storage.fs.checksum_vfs import can_checksum
from trouped.storage.fs.files import Files
from trouped.storage.integrity.pages import Pages
from trouped.storage.integrity.sqlite_wal import check_sqlite_wal

_CHUNK_BYTES: Final = 1 << 20


def prepare_database(directory: Path, files: Files) -> None:
    """Check what page checksums cannot, and update those that an older release has left stale.

    Raises DatabaseError, OSError or apsw.Error. An interrupted update starts over next time.
    """
    if not exists(directory):
        return
    current = directory / generation(directory)
    if not current.exists():
        raise DamagedDatabaseError(f"{directory / CURRENT} names {current.name!r}, a missing file")
    with _opened(current, files) as descriptor:
        Pages(partial(files.pread, descriptor))
    check_sqlite_wal(current)
    if not can_checksum():
        mark_checksums(directory, files, current=False)
    elif not are_checksums_current(directory):
        # A received snapshot may still be installed. An unfinished rewrite has term 0.
        for path in {current, *directory.glob("db.[1-9]*[0-9]")}:
            _update_checksums(path, files)
        mark_checksums(directory, files, current=True)


def _update_checksums(path: Path, files: Files) -> None:
    with _opened(path, files) as descriptor:
        pages = Pages(partial(files.pread, descriptor))
        if pages.has_checksums:
            for offset in range(0, files.size(descriptor), _CHUNK_BYTES):
                data = files.pread(descriptor, _CHUNK_BYTES, offset)
                pages.update_checksums(data, offset, files, descriptor)
            files.fdatasync(descriptor)


@contextmanager
def _opened(path: Path, files: Files) -> Iterator[int]:
    descriptor = files.open(path)
    try:
        yield descriptor
    finally:
        files.close(descriptor)
