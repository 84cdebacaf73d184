"""What a failed sync leaves to the next start: the database's log is written again.

A sync that fails is reported once. From then on the page cache holds what the disk may not have,
and the next sync returns success: a checkpoint would be taken for durable, and the log of entries
be cut behind it. So a member that ends by such an error leaves a marker, as the log of entries does
(wal/replay.py), and the next start copies the whole -wal file to a new place and syncs that.

The database file itself needs nothing: what a checkpoint copied to it without success is still in
the -wal file, and SQLite copies all of that again after every start.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.storage.fs.files import Files

MARKER: Final = "sync-failed"
"""Not synced itself: it has to live exactly as long as the page cache it warns of."""
PIECE_BYTES: Final = 1 << 20


def note_failed_sync(directory: Path, files: Files) -> None:
    """Leave the marker in a database's folder; best effort."""
    with suppress(OSError):
        files.close(files.create(directory / MARKER))


def write_again(directory: Path, files: Files) -> bool:
    """Do that if there is a marker; tell whether there was. Raises OSError.

    Nobody may have the database open: its -wal file is replaced.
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
    if copy.exists():  # of a start that was cut short
        files.unlink(copy)
    source, target = files.open(path), files.create(copy)
    try:
        offset = 0
        while piece := files.pread(source, PIECE_BYTES, offset):
            offset += files.pwrite(target, [piece], offset)
        files.fdatasync(target)
    except OSError:  # a full disk needs the room
        files.unlink(copy)
        raise
    finally:
        files.close(source)
        files.close(target)
    files.rename(copy, path)
