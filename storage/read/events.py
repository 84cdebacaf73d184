"""Reads the key history for watches, in short read transactions called *slices*.

Rules:

1. Compacted history is deleted in the background, oldest first, so some of it may still be
   readable. Each slice reports the store's revision, the compact revision, and `intact_from`, the
   history row id from which nothing has been deleted yet. History that is older than both the
   compact revision and `intact_from` may have gaps, and must not be sent to a watcher.
2. No transaction stays open between slices, because an open read transaction would keep the SQLite
   WAL from being reset.
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

import apsw

from trouped.kv.store import HistoryRow, row_id
from trouped.storage.db.queries import Queries
from trouped.storage.db.store import load_auth_rows
from trouped.storage.read.reopening_reader import ReopeningReader

CACHE_KIB: Final = 4096

_AUTH: Final = "(SELECT value FROM meta WHERE name = 'auth')"
_PROGRESS: Final = (
    "SELECT revision, compact_revision, "
    f"ifnull((SELECT value FROM meta WHERE name = 'prune_place'), 0), {_AUTH} FROM progress"
)
_REVISION: Final = f"SELECT revision, {_AUTH} FROM progress"
_COLUMNS: Final = "id, key, prev, create_revision, version, lease, value"
_ROWS: Final = f"SELECT {_COLUMNS} FROM history WHERE id >= ? AND id < ? ORDER BY id LIMIT ?"
_SOME: Final = (
    "SELECT h.id, h.key, h.prev, h.create_revision, h.version, h.lease, h.value "
    "FROM carray(?) wanted CROSS JOIN history h ON h.id = wanted.value"
)


class Slice:
    """One short read transaction on the key history.

    `read` fills `rows` with history rows. If it stops at a limit, it sets `rest` to the id of the
    first row that it left out.
    """

    __slots__ = ("_execute", "auth", "compact_revision", "intact_from", "rest", "revision", "rows")

    revision: int
    compact_revision: int
    intact_from: int
    auth: int | None

    def __init__(self, queries: Queries) -> None:
        self._execute = queries.execute
        (progress,) = self._execute(_PROGRESS).fetchall()
        self.revision, self.compact_revision, self.intact_from, self.auth = progress
        self.rows: list[HistoryRow] = []
        self.rest = 0

    def read(self, place: int, to: int, rows_max: int, bytes_max: int) -> None:
        """Read history rows into `rows`, from row id `place` through revision `to`.

        Reading stops at `rows_max` rows or after `bytes_max` bytes, but always includes the first
        row if there is one.
        """
        rows = self.rows
        cursor = self._execute(_ROWS, (place, row_id(to + 1), rows_max + 1))
        size = 0
        for row in cursor:
            if rows and (size > bytes_max or len(rows) == rows_max):
                self.rest = row[0]
                break
            rows.append(row)
            size += len(row[1]) + len(row[6])
        cursor.close()

    def previous(self, ids: Collection[int]) -> dict[int, HistoryRow]:
        """Return history rows by id, omitting those that were pruned."""
        if not ids:
            return {}
        found = self._execute(
            _SOME, (apsw.carray(array("q", ids), flags=apsw.SQLITE_CARRAY_INT64),)
        ).fetchall()
        return {row[0]: row for row in found}


class EventReader(ReopeningReader):
    """A connection that reads the history for watches. Not thread-safe."""

    auth: int | None = None
    """The auth state (AuthState.packed) as of the last read."""

    def _open(self) -> None:
        super()._open()
        self._connection.pragma("cache_size", -CACHE_KIB)

    def revision(self) -> int:
        """Return the store's revision as it is now."""
        ((revision, self.auth),) = self._queries.execute(_REVISION).fetchall()
        found: int = revision
        return found

    def auth_rows(self, prefix: str) -> dict[str, bytes]:
        """Return the rows of users, roles or tokens whose names begin with a prefix."""
        return load_auth_rows(self._queries, prefix)

    @contextmanager
    def slice(self) -> Iterator[Slice]:
        """Open a short read transaction on the history. Calls must not be nested."""
        connection = self._connection
        assert connection.txn_state() == apsw.SQLITE_TXN_NONE, "a slice was left open"
        connection.execute("BEGIN")
        try:
            part = Slice(self._queries)
            self.auth = part.auth
            yield part
        finally:
            connection.execute("COMMIT")
