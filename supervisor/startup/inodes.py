"""Refuses a first start that would run out of inodes halfway."""

from __future__ import annotations

from pathlib import Path

from trouped.base.start_error import StartError
from trouped.storage.fs.inodes import START_INODES, lacks_inodes
from trouped.storage.fs.presence import is_directory


def check_inodes(database: Path, raft_log: Path) -> None:
    """Raise StartError if a new or restored member cannot create its files in these directories.

    A member that has run before has its files, and starts on any volume to serve reads.
    """
    if any(database.glob("*-shm")):
        return
    for directory in (database.absolute(), raft_log.absolute()):
        existing = next(filter(is_directory, (directory, *directory.parents)))
        if lacks_inodes(existing, START_INODES):
            raise StartError(f"the volume of {directory} is out of inodes; delete other files")
