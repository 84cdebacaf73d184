"""Making what was applied durable.

The database's log (-wal) is not synced at a commit. An applied index is durable only if it was read
first, in a transaction, and *then* a checkpoint copied and synced the whole log, or found that
everything had been copied. Anything else proves nothing: a checkpoint may well return success and
have done nothing.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import apsw

from trouped.base.records import frozen
from trouped.storage.db.database import DiskFullError, generation, log_bytes, open_checkpointer
from trouped.storage.db.queries import Queries
from trouped.storage.fs.failures import is_for_space
from trouped.storage.fs.write_behind import begin_writing_at, descriptor_of, write_in_pieces

WRITE_OUT_BYTES: Final = 256 << 10
"""Fewer are left to the next checkpoint's sync."""


@frozen
class Checkpoint:
    """What a checkpoint came to.

    `durable_index` and `durable_term` are of the last entry whose effects are certainly on disk,
    None if this checkpoint proves nothing. `bytes_left` of the log are still to be copied.
    """

    durable_index: int | None
    durable_term: int
    bytes_left: int


class Checkpointer:
    """The snapshotter's connection. It writes nothing but what others have committed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._open()

    @property
    def generation(self) -> str:
        """Name of the database file that is open."""
        return self._generation

    def _open(self) -> None:
        self._generation = generation(self._directory)
        self._connection = open_checkpointer(self._directory / self._generation)
        self._execute = Queries(self._connection).execute
        self._descriptor = descriptor_of(self._directory / self._generation)
        self._page_bytes: int = self._connection.pragma("page_size")
        self._bytes_left = 0
        self._written_out = 0

    def applied_index(self) -> int:
        """Return what the database has applied, durable or not."""
        ((index,),) = self._execute("SELECT applied_index FROM progress").fetchall()
        return int(index)

    def run(self) -> Checkpoint:
        """Copy what no reader needs any more from the log to the database file, and sync.

        Passive: waits for nobody. A busy database is an ordinary answer. Raises DiskFullError, also
        where it is a quota that is used up.

        SQLite syncs the file only if nothing was committed meanwhile. Under load that is when the
        applier has the log begin anew, and whoever puts waits: so most of it is on disk by then.
        """
        ((index, term),) = self._execute(
            "SELECT applied_index, applied_term FROM progress"
        ).fetchall()
        try:
            log, copied = self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
        except apsw.BusyError:
            return Checkpoint(None, 0, self._bytes_left)
        except apsw.IOError as error:
            if not is_for_space(error, self._connection.system_errno):
                raise
            raise DiskFullError(str(error)) from error
        if log < 0:
            return Checkpoint(None, 0, self._bytes_left)
        self._bytes_left = log_bytes(log - copied, self._page_bytes)
        write_in_pieces(self._descriptor)
        if log != copied:
            return Checkpoint(None, 0, self._bytes_left)
        return Checkpoint(index, term, 0)

    def reopen(self) -> bool:
        """Go over to the file that CURRENT names; True if it is another."""
        if generation(self._directory) == self._generation:
            return False
        # Nobody needs what the old file's log still holds.
        self._connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        self.close()
        self._open()
        return True

    def write_out(self, size: int) -> None:
        """Have the disk begin with what the log has grown by, if that is enough; wait for nothing.

        `size`: its length. Left to the checkpoint's sync, all of it would stand before the log of
        entries, and whoever waits for that.
        """
        if size < self._written_out:  # it has begun anew
            self._written_out = 0
        if size - self._written_out >= WRITE_OUT_BYTES:
            path = self._directory / f"{self._generation}-wal"
            begin_writing_at(path, self._written_out, size)
            self._written_out = size

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
