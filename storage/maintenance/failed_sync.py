"""Recovers from a failed sync by rewriting the SQLite WAL at the next start.

The kernel reports a failed sync only once. Afterwards the page cache holds data that the disk may
lack, and the next sync succeeds. A checkpoint would then be considered durable, and Raft log
entries that are still needed would be released. So a member that exits on such an error leaves a
marker file, as the Raft log does (wal/replay.py). The next start copies the whole -wal file to a
new file and syncs that.

The database file needs no repair. Whatever a checkpoint failed to copy is still in the -wal file,
and SQLite copies all of it again after every start.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.storage.fs.files import Files

MARKER: Final = "sync-failed"
"""The marker file.

It is not synced, since it need not outlive the page cache that it warns about.
"""
PIECE_BYTES: Final = 1 << 20


def note_failed_sync(directory: Path, files: Files) -> None:
    """Create the marker in the database directory, ignoring errors."""
    with suppress(OSError):
        files.close(files.create(directory / MARKER))


def rewrite_sqlite_wal(directory: Path, files: Files) -> bool:
    """Rewrite the SQLite WAL if the marker exists; return whether it did. Raises OSError.

    No process may have the database open, because its -wal file is replaced.
    """
    if not (directory / MARKER).exists():
        return False
    for name in files.list(directory):
        if name.endswith("-wal"):
            _replace(directory / name, files)
    files.sync_directory(directory)
    files.unlink(directory / MARKER)
    return True


def _replace(path: Path, files: Files) -> None:
    copy = path.with_name(path.name + ".new")
    if copy.exists():  # left by an interrupted start
        files.unlink(copy)
    source, target = files.open(path), files.create(copy)
    try:
        offset = 0
        while piece := files.pread(source, PIECE_BYTES, offset):
            offset += files.pwrite(target, [piece], offset)
        files.fdatasync(target)
    except OSError:  # free the space, in case the disk is full
        files.unlink(copy)
        raise
    finally:
        files.close(source)
        files.close(target)
    files.rename(copy, path)
