"""Saves a file that another program has deleted while this process had it open.

The open descriptor is then the only way to the data, so merely stopping would destroy it.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from trouped.storage.fs.files import Files

_PIECE_BYTES: Final = 8 << 20


def recreate_directory(directory: Path, files: Files) -> None:
    """Durably create a directory and its parents, if they are missing. Raises OSError."""
    if not files.exists(directory):
        recreate_directory(directory.parent, files)
        files.make_directory(directory)
        files.sync_directory(directory.parent)


def write_back(descriptor: int, path: Path, directory_inode: int | None, files: Files) -> None:
    """Durably copy an open file to the `path` that it had. Raises OSError.

    This replaces no file, and writes only to the directory that the file was in.
    """
    if files.inode(path.parent) != directory_inode:
        raise OSError(errno.ENOENT, "its directory has been deleted, moved or replaced")
    if files.exists(path):
        raise OSError(errno.EEXIST, "another file has taken its place")
    partial = path.with_name(f"{path.name}.new")
    if files.exists(partial):
        files.unlink(partial)
    copy = files.create(partial)
    try:
        for offset in range(0, files.size(descriptor), _PIECE_BYTES):
            files.pwrite(copy, [files.pread(descriptor, _PIECE_BYTES, offset)], offset)
        files.fdatasync(copy)
    finally:
        files.close(copy)
    files.rename(partial, path)
    files.sync_directory(path.parent)
