"""Notices damage to the SQLite WAL of a database that no process has open.

SQLite takes the first bad frame for the end of its WAL. That is harmless if no later frame has been
checkpointed, because the lost entries are applied again. Otherwise the frames before it would be
laid over a newer database file, in a mix of two states whose every page has a valid checksum.

A checkpoint syncs the frames first, so no power loss has this effect. The formats are described at
https://www.sqlite.org/walformat.html.
"""

from __future__ import annotations

import struct
from contextlib import closing
from pathlib import Path
from typing import Final

import apsw

from trouped.storage.db.database import (
    DamagedDatabaseError,
    DatabaseError,
    open_exclusive,
    open_snapshot,
)
from trouped.storage.fs.checksum_vfs import checksum

_HEADER: Final = struct.Struct(">16x8sII")  # the salt and the checksum
_CHECKSUMMED_BYTES: Final = 24
_INDEX: Final = struct.Struct("=16xI12x8s56xI")  # the frames, the salt, the checkpointed frames
_APPLIED: Final = "SELECT applied_index FROM progress"


def check_sqlite_wal(path: Path) -> None:
    """Raise DamagedDatabaseError if the WAL of the database `path` has lost checkpointed frames."""
    header = _head(Path(f"{path}-wal"), _HEADER.size)
    salt, *sums = _HEADER.unpack(header)
    if struct.pack("<II", *sums) != checksum(header[:_CHECKSUMMED_BYTES]):
        raise DamagedDatabaseError(f"the header of {path}-wal is damaged")
    if not any(header):
        return
    try:
        with closing(open_exclusive(path)) as connection:
            applied_index = connection.execute(_APPLIED).get
            frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
    except (apsw.BusyError, apsw.SQLError) as error:  # another program has it open, or made it
        raise DatabaseError(f"{path} can't be checked: {error}") from error
    if frames < _checkpointed_frames(path, salt) or applied_index < _checkpointed_index(path):
        raise DamagedDatabaseError(f"{path}-wal is damaged after frame {frames}")


def _checkpointed_frames(path: Path, salt: bytes) -> int:
    """Return a lower bound from the -shm file, which is exact unless the machine has crashed."""
    frames, known_salt, copied = _INDEX.unpack(_head(Path(f"{path}-shm"), _INDEX.size))
    return int(min(frames, copied)) if known_salt == salt else 0


def _checkpointed_index(path: Path) -> int:
    try:
        with closing(open_snapshot(path)) as connection:
            return int(connection.execute(_APPLIED).get or 0)
    except (DatabaseError, apsw.Error):
        return 0  # after an unfinished checkpoint, the file need not be readable by itself


def _head(path: Path, length: int) -> bytes:
    try:
        with path.open("rb") as file:
            head = file.read(length)
    except FileNotFoundError:
        head = b""
    return head if len(head) == length else bytes(length)
