"""Records which database file a member last used, and how far its checkpoints had come.

SQLite cannot tell whether a database file and a WAL belong together. They do if both are the very
files that the member has left behind, and neither has gone back. Otherwise a start verifies the
database (integrity/opening.py). The record is not synced, since losing it costs only that time.

A copy that is written over the existing files keeps their identities. Each record is therefore a
new file, and holds its own identity too.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from trouped.storage.fs.identity import file_identity

CHECKPOINT_RECORD: Final = "checkpointed"
_RECORD: Final = Struct("<QqQqQQ")


class CheckpointRecord(NamedTuple):
    """The identity of a database file, and lower bounds of its applied index."""

    identity: tuple[int, int]
    index_in_file: int
    index_with_wal: int


def record_checkpoint(path: Path, index_in_file: int = 0, index_with_wal: int = 0) -> None:
    """Write the record for a database file, unless that is gone or the disk is full."""
    own = path.with_name(CHECKPOINT_RECORD)
    try:
        own.unlink(missing_ok=True)  # a rename over it would make ext4 write it to the disk at once
        with open(os.open(own, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            identities = *file_identity(own), *file_identity(path)
            file.write(_RECORD.pack(*identities, index_in_file, index_with_wal))
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.ENOENT):
            raise


def recorded_checkpoint(directory: Path) -> CheckpointRecord | None:
    """Return the record, unless it is missing, unreadable or a copy."""
    try:
        record = (directory / CHECKPOINT_RECORD).read_bytes()
    except OSError:
        return None
    if len(record) < _RECORD.size:
        return None
    *own, inode, born_ns, index_in_file, index_with_wal = _RECORD.unpack_from(record)
    if tuple(own) != file_identity(directory / CHECKPOINT_RECORD):
        return None
    return CheckpointRecord((inode, born_ns), index_in_file, index_with_wal)
