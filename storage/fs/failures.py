"""Classifies storage errors: which ones are fatal, and which mean that the disk is full.

Restarting an actor cannot fix a failed disk or a corrupt file. The member logs one line with the
reason and exits with STORAGE_EXIT_CODE, leaving the decision to the operator. A full disk is not
fatal: the member waits for space. Damage and divergence also put the data in quarantine
(quarantine.py).
"""

import errno
from collections.abc import Callable
from typing import Final

import apsw

from trouped.storage.db.database import DamagedDatabaseError, DatabaseError, DiskFullError
from trouped.storage.wal.errors import WalCorruptError, WalDiskError, WalMissingError, WalSpaceError

STORAGE_EXIT_CODE: Final = 74  # EX_IOERR
IO_ERROR_EXIT_CODE: Final = 73  # EX_CANTCREAT
"""An actor's or helper's exit code after `is_io_error`. The member's is STORAGE_EXIT_CODE."""
DAMAGE_MANUAL: Final = "docs/operate/damaged-data.md"
"""The page of the manual to which every message about damaged data leads."""


class LogMismatchError(Exception):
    """The Raft log and the database do not match; the message names both indexes."""


class LostDataError(Exception):
    """The cluster knows that this member had data, but its data directory has none."""


class FailedSyncError(DatabaseError):
    """The disk has failed to write pages of the database, which it reports only once."""


class DivergedError(Exception):
    """The member's state differs from its cluster's; the message says how that is known."""


UNUSABLE: Final = (
    DivergedError,
    DatabaseError,
    LostDataError,
    LogMismatchError,
    WalCorruptError,
    WalDiskError,
    WalMissingError,
    apsw.CantOpenError,
    apsw.CorruptError,
    apsw.IOError,
    apsw.NotADBError,
    apsw.ReadOnlyError,
    PermissionError,
)


DISK_ERRORS: Final = (apsw.FullError, apsw.IOError)
"""Errors that a statement may raise on a full disk; `is_disk_full` decides whether it did."""


_DAMAGE: Final = (DamagedDatabaseError, WalCorruptError, apsw.CorruptError, apsw.NotADBError)
_BAD_PAGES: Final = {
    apsw.SQLITE_IOERR_DATA: "a page of the database has a wrong checksum",
    apsw.SQLITE_IOERR_CORRUPTFS: "the disk cannot read a page of the database",
}
_FAILED_READS: Final = (apsw.SQLITE_IOERR_CORRUPTFS, apsw.SQLITE_IOERR_READ)
_FAILED_SYNCS: Final = (apsw.SQLITE_IOERR_FSYNC, apsw.SQLITE_IOERR_DIR_FSYNC)


def is_damage(error: BaseException | None) -> bool:
    """Return whether an error, or its cause, shows that stored data is altered or unreadable."""
    if error is None:
        return False
    if isinstance(error, _DAMAGE) or getattr(error, "extendedresult", 0) in _BAD_PAGES:
        return True
    return is_damage(error.__cause__)


def is_failed_read(error: BaseException) -> bool:
    """Return whether the disk has refused a read, which may or may not last."""
    if type(error) is OSError:  # subclasses, such as those of `ssl`, have numbers of their own
        return error.errno in (errno.EIO, errno.EBADMSG, errno.EUCLEAN)
    return getattr(error, "extendedresult", 0) in _FAILED_READS


def is_io_error(error: BaseException) -> bool:
    """Return whether a system call has failed because the disk is broken or read-only."""
    return isinstance(error, OSError) and (is_failed_read(error) or error.errno == errno.EROFS)


def raise_if_io_error(error: BaseException) -> None:
    """Let a broken disk stop the member, in a handler that tolerates a full one."""
    if is_io_error(error):
        raise error


def describe_damage(error: BaseException) -> str:
    """Describe damage. SQLite's own text for a wrong checksum is only "disk I/O error"."""
    if isinstance(error, DamagedDatabaseError):
        return str(error)
    return _BAD_PAGES.get(getattr(error, "extendedresult", 0), f"{type(error).__name__}: {error}")


def is_failed_sync(error: BaseException) -> bool:
    """Return whether a file of the database could not be synced (see failed_sync.py)."""
    if isinstance(error, FailedSyncError):
        return True
    return isinstance(error, apsw.IOError) and getattr(error, "extendedresult", 0) in _FAILED_SYNCS


def is_disk_full(error: Exception, system_errno: int = 0) -> bool:
    """Return whether an error means that the disk is full, so that a retry may succeed.

    `system_errno` is the errno of the SQLite connection's last system call. The result is always
    False for a failed fsync, even on a full disk. The kernel reports that failure only once, so a
    retried fsync would succeed although the data was never written.
    """
    if is_failed_sync(error):
        return False
    if isinstance(error, apsw.IOError):
        # The WAL index (-shm) grows with the SQLite WAL, even into preallocated space. SQLite also
        # reports an exceeded quota as an I/O error and not as a full disk.
        shm_failed_to_grow = getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_SHMSIZE
        return bool(shm_failed_to_grow or system_errno == errno.EDQUOT)
    if isinstance(error, OSError):
        return error.errno in (errno.ENOSPC, errno.EDQUOT)
    return isinstance(error, DiskFullError | WalSpaceError)


def retry_while_disk_full[T](do: Callable[[], T], make_space: Callable[[Exception], object]) -> T:
    """Call `do` and return its result; while the disk is full, call `make_space` and retry."""
    while True:
        try:
            return do()
        except (DiskFullError, WalSpaceError, apsw.IOError, OSError) as error:
            if not is_disk_full(error):
                raise
            make_space(error)
