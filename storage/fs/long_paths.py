"""Lets SQLite open a database whose path is longer than the 512 bytes that it allows.

Such a file is opened as `/proc/self/fd/<descriptor of its directory>/<name>`. SQLite would resolve
that link to the long path again, so from then on it is kept from resolving links in this process.
That changes nothing for other databases, because `sqlite_path` resolves their links itself.

A VFS written in Python could keep the name too, but it would slow down every read and write and
raise errors that SQLite means to ignore.
"""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import Final

import apsw

PATH_BYTES_MAX: Final = 512 - len("-journal")

# By process, device and inode. They stay open: SQLite opens -wal and -shm by name at any time.
_descriptors: dict[tuple[int, int, int], int] = {}


class LongPathError(Exception):
    """A path is too long for SQLite, and no short name for it is available."""


def sqlite_path(path: Path) -> Path:
    """Return the absolute path by which SQLite can open a file. Raises LongPathError."""
    resolved = Path(os.path.realpath(path))
    length = len(os.fsencode(resolved))
    if length <= PATH_BYTES_MAX:
        return resolved
    too_long = f"its path has {length} bytes and SQLite allows {PATH_BYTES_MAX}"
    try:
        directory = Path(f"/proc/self/fd/{_descriptor(resolved.parent)}")
        directory.stat()
    except OSError as error:
        raise LongPathError(f"{too_long}; opening it through /proc failed: {error}") from error
    if not _stop_resolving_links():
        raise LongPathError(f"{too_long}; use a shorter path")
    return directory / resolved.name


def _descriptor(directory: Path) -> int:
    found = directory.stat()
    key = (os.getpid(), found.st_dev, found.st_ino)  # a forked child may have closed its parent's
    if key not in _descriptors:
        _descriptors[key] = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    return _descriptors[key]


@cache
def _stop_resolving_links() -> bool:
    """Replace SQLite's `lstat`, which only looks for links, by `stat`; False if it cannot be."""
    unix = apsw.VFS("system-calls", "unix")
    try:
        stat = unix.xGetSystemCall("stat")
        return stat is not None and unix.xSetSystemCall("lstat", stat)
    finally:
        unix.unregister()
