"""The data directory: made private, checked, and locked against a second member.

The lock is a flock on `<data-dir>/member/lock` through a descriptor that children may inherit: as
long as one of the processes that write there lives, no other member opens the directory. A second
one waits, as etcd does: it may be the heir, on another machine, of one that is still being stopped.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from trouped.storage.fs.files import OsFiles, default_files
from trouped.storage.maintenance.failed_sync import write_again
from trouped.storage.wal.log import Wal
from trouped.supervisor.config.errors import StartError

KNOWN = frozenset({"member", "fixtures"})
"""What belongs into a data directory: the data and, with auto-TLS, certificates."""

FOLDER_BYTES_MAX: Final = 4096 - 128
"""Linux's PATH_MAX, less room for the longest path inside a data directory."""

_FREE_SECONDS: Final = 0.05
_IN_USE: Final = (errno.EAGAIN, errno.EWOULDBLOCK, errno.EACCES)


class InUseError(StartError):
    """Another process has the lock."""


def when_free(lock: Callable[[], int], waits: Callable[[float], None]) -> int:
    """Return what `lock()` does, as soon as nobody else has it.

    `waits(seconds)` is called meanwhile, with how long it took so far.
    """
    began = time.monotonic()
    while True:
        try:
            return lock()
        except InUseError:
            waits(time.monotonic() - began)
            time.sleep(_FREE_SECONDS)


def check_path_length(folder: Path, what: str) -> None:
    """Raise StartError unless every file that may be made in a folder has a usable path."""
    length = len(os.fsencode(os.path.realpath(folder)))
    if length > FOLDER_BYTES_MAX:
        raise StartError(
            f'cannot use {what} "{folder}": file name too long: its path has {length} bytes, '
            f"at most {FOLDER_BYTES_MAX} leave room for the files in it"
        )


def check_data_dir(data_dir: str | Path) -> None:
    """Look at a data directory before anything is made in it; it need not be there.

    Raises StartError if its path is too long, if it can't be listed, or if it holds etcd's data
    (a bbolt file) and none of ours.
    """
    folder = Path(data_dir)
    check_path_length(folder, "data dir")
    member = folder / "member"
    try:
        os.scandir(folder).close()
        is_etcds = (member / "snap" / "db").exists() and not (member / "db").exists()
    except FileNotFoundError:
        return
    except OSError as error:
        what = "readdirent" if os.path.isfile(folder) else "open"
        raise StartError(f"{what} {_reason(error)}", "failed to list data directory") from None
    if is_etcds:
        raise StartError(
            f'data dir "{folder}" is etcd\'s: trouped keeps data in a format of its own. To move, '
            f"make another data dir of it: troupectl snapshot restore {member / 'snap' / 'db'} "
            "--skip-hash-check --data-dir=NEW, with the flags --name and --initial-* of trouped"
        )


def lock_data_dir(data_dir: str | Path) -> int:
    """Create `data_dir` and its `member` folder (0700) and lock them; return the descriptor.

    The lock is given up when the descriptor and all its copies are closed. Raises InUseError when
    another process has it, StartError when the folder can't be made or written.
    """
    folder = Path(data_dir)
    member = folder / "member"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        member.mkdir(mode=0o700, exist_ok=True)
    except FileExistsError as error:
        raise StartError(f'cannot use data dir "{folder}": {error.filename} is a file') from None
    except OSError as error:
        raise _no_access("mkdir", error) from None
    try:
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(member / "lock", flags, 0o600)
    except OSError as error:
        raise _no_access("open", error) from None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise _refused(f'cannot use data dir "{folder}"', error) from None
    os.set_inheritable(descriptor, True)
    return descriptor


def lock_wal_dir(wal_dir: str) -> int:
    """Lock a log's folder outside of the data directory, by a file beside it, for this process.

    Raises InUseError when another process has it, StartError when the file can't be made.
    """
    check_path_length(Path(wal_dir), "wal dir")
    lock = Path(wal_dir).with_name(f"{Path(wal_dir).name}.lock")
    descriptor = -1
    try:
        lock.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if descriptor >= 0:
            os.close(descriptor)
        raise _refused(f'cannot use wal dir "{wal_dir}"', error) from None
    return descriptor


def _no_access(what: str, error: OSError) -> StartError:
    return StartError.as_etcd(f"cannot access data directory: {what} {_reason(error)}")


def _refused(what: str, error: OSError) -> StartError:
    if error.errno in _IN_USE and error.filename is None:  # flock's, not that of a folder
        return InUseError(f"{what}: in use by another process")
    return StartError(f"{what}: {_reason(error)}")


def _reason(error: OSError) -> str:
    """Return what failed, naming the path: "/x/y: permission denied"."""
    text = os.strerror(error.errno or errno.EIO).lower()
    return f"{error.filename}: {text}" if error.filename else text


def is_initialized(wal_dir: str | Path) -> bool:
    """Whether a member has already lived here: its write-ahead log has files (etcd wal.Exist).

    Raises StartError if that can't be seen.
    """
    try:
        return Wal.exists(Path(wal_dir), OsFiles())
    except OSError as error:
        raise StartError(f'cannot use wal dir "{wal_dir}": {_reason(error)}') from None


def mend_database(directory: Path) -> bool:
    """Write again what a failed sync may have lost; tell whether there was one. Raises StartError.

    Before any actor opens the database.
    """
    try:
        return write_again(directory, default_files())
    except OSError as error:
        text = f'cannot write the log in "{directory}" again after a failed sync'
        raise StartError(f"{text}: {_reason(error)}") from None


def check_log_is_here(wal_dir: str | Path, usual: Path) -> None:
    """Refuse to begin anew in a wal dir that was named later: the log is where it usually is."""
    if Path(wal_dir) != usual and is_initialized(usual):
        raise StartError(
            f'no log in wal dir "{wal_dir}", but one in "{usual}": '
            "move its files there, or start without --wal-dir"
        )


def data_dir_warnings(data_dir: str | Path) -> list[tuple[str, dict[str, object]]]:
    """Return what is odd about a data directory although it can be used: (msg, fields)."""
    folder = Path(data_dir)
    try:
        names = sorted(entry.name for entry in os.scandir(folder))
        mode = stat.S_IMODE(folder.stat().st_mode)
    except OSError:
        return []
    found: list[tuple[str, dict[str, object]]] = []
    if mode & 0o077:
        shown = stat.filemode(stat.S_IFDIR | mode)
        reason = (
            f'directory "{folder}" exist, but the permission is "{shown}". The recommended '
            'permission is "drwx------" to prevent possible unprivileged access to the data'
        )
        found.append(("check file permission", {"error": reason}))
    for name in names:
        if name not in KNOWN:
            fields: dict[str, object] = {"filename": name, "data-dir": str(folder)}
            found.append(("found invalid file under data directory", fields))
    return found
