"""SQL reads of keys, shared by the writer and all readers.

The `history` table has one row per change of a key, and the `key` table points to each key's newest
history row. An older version is found by following the rows' `prev` links backwards, with one
recursive statement per `WALK_ROWS` rows. Every method fetches all rows of its statements before it
returns, because an open cursor would keep its read transaction open.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final

import apsw

from trouped.kv.store import KV, SUB_BITS, Latest, row_id

WALK_ROWS: Final = 2000
SLICE_KEYS: Final = 256

# A subquery does the same two lookups as a join, but takes 3 microseconds instead of 7.
NEWEST: Final = (
    "SELECT (SELECT value FROM history h WHERE h.id = k.id), "
    f"create_revision, id >> {SUB_BITS}, version, lease FROM key k WHERE key = ? AND version > 0"
)
_SCAN = (
    "SELECT k.key, {value}, k.create_revision, k.id >> 24, k.version, k.lease "
    "FROM key k {join} WHERE k.key >= ? {bound} AND k.version > 0 ORDER BY k.key LIMIT ?"
)
_JOIN = "CROSS JOIN history h ON h.id = k.id"
_ROW = (
    f"SELECT key, value, create_revision, id >> {SUB_BITS}, version, lease "
    "FROM history WHERE id = ? AND version > 0"
)
# Follows a key's rows back from `id`. Returns the first id below the bound or, at the row limit,
# the id to continue from.
_WALK = """
WITH RECURSIVE walk(id) AS (
    VALUES (?1)
    UNION ALL
    SELECT h.prev FROM walk w CROSS JOIN history h ON h.id = w.id WHERE w.id >= ?2 LIMIT ?3
)
SELECT min(id) FROM walk
"""
_LATEST_ONE = "SELECT id, create_revision, version, lease FROM key WHERE key = ?"
_LATEST_MANY = (
    "SELECT k.key, k.id, k.create_revision, k.version, k.lease "
    "FROM carray(?) wanted CROSS JOIN key k ON k.key = wanted.value"
)


def scan_statement(*, bounded: bool, values: bool) -> str:
    """Return the SQL that reads a key range at the newest revision.

    The statement's parameters are the first key, the range end if `bounded`, and the limit.
    """
    return _SCAN.format(
        value="h.value" if values else "x''",
        join=_JOIN if values else "",
        bound="AND k.key < ?" if bounded else "",
    )


def bindings(key: bytes, end: bytes | None, *more: int) -> tuple[Any, ...]:
    """Return the parameters for a range statement, omitting `end` if the range is unbounded."""
    return (key, *more) if end is None else (key, end, *more)


class Queries:
    """Implements kv.store.Reads on a connection; the caller owns the transaction."""

    __slots__ = ("execute", "has_tree")

    def __init__(self, connection: apsw.Connection) -> None:
        self.execute: Callable[..., Any] = connection.execute
        self.has_tree = False
        """Whether this connection has seen the v2 API's tables, which are never dropped."""

    def get(self, key: bytes, revision: int = 0) -> KV | None:
        """Implement `Reads.get`."""
        if revision:
            newest = self.execute(_LATEST_ONE, (key,)).fetchall()
            return self.row(self.walk_all(newest[0][0], revision), key) if newest else None
        found: list[tuple[bytes, int, int, int, int]] = self.execute(NEWEST, (key,)).fetchall()
        return (key, *found[0]) if found else None

    def scan(
        self, key: bytes, end: bytes | None, revision: int = 0, limit: int = 0
    ) -> Sequence[KV]:
        """Implement `Reads.scan`."""
        if revision:
            return list(self._scan_old(key, end, revision, limit))
        statement = scan_statement(bounded=end is not None, values=True)
        kvs: Sequence[KV] = self.execute(statement, bindings(key, end, limit or -1)).fetchall()
        return kvs

    def _scan_old(self, key: bytes, end: bytes | None, revision: int, limit: int) -> Iterator[KV]:
        found = 0
        for name, row in self.rows(key, end):
            kv = self.row(self.walk_all(row, revision), name)
            if kv is not None:
                yield kv
                found += 1
                if found == limit:
                    return

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        """Implement `Reads.count`."""
        if revision:
            return sum(self.exists(self.walk_all(row, revision)) for _, row in self.rows(key, end))
        bound = "" if end is None else "AND key < ?"
        counting = f"SELECT count(*) FROM key WHERE key >= ? {bound} AND version > 0"
        found: int = self.execute(counting, bindings(key, end)).get
        return found

    # --- old revisions ----------------------------------------------------------------------------

    def slice(self, key: bytes, end: bytes | None, keys: int) -> list[tuple[bytes, int]]:
        """Return (key, id of its newest history row) for up to `keys` keys of a range.

        Deleted keys are included.
        """
        bound = "" if end is None else "AND key < ?"
        statement = f"SELECT key, id FROM key WHERE key >= ? {bound} ORDER BY key LIMIT ?"
        part: list[tuple[bytes, int]] = self.execute(statement, bindings(key, end, keys)).fetchall()
        return part

    def rows(self, key: bytes, end: bytes | None) -> Iterator[tuple[bytes, int]]:
        """Yield (key, id of its newest history row) for a whole range, a few keys per query."""
        part = self.slice(key, end, SLICE_KEYS)
        while part:
            yield from part
            if len(part) < SLICE_KEYS:
                return
            part = self.slice(part[-1][0] + b"\0", end, SLICE_KEYS)

    def walk(self, row: int, revision: int, rows: int = WALK_ROWS) -> tuple[int, bool]:
        """Follow a key's history back from row id `row`, for at most `rows` rows.

        Returns (row id, done). If done, the id is that of the key's row at `revision`, or 0 if the
        key has none. Otherwise the id is where the next call should continue.
        """
        bound = row_id(revision + 1)
        if row < bound:
            return row, True
        reached: int = self.execute(_WALK, (row, bound, rows)).get
        assert reached < row, f"row {row} is not in the history"
        return reached, reached < bound

    def walk_all(self, row: int, revision: int) -> int:
        """Return the id of a key's history row at `revision`, or 0 if there is none.

        The search starts at row id `row` and, unlike `walk`, has no limit on its length.
        """
        done = False
        while not done:
            row, done = self.walk(row, revision)
        return row

    def row(self, row: int, key: bytes) -> KV | None:
        """Return the key-value pair in a history row; None for a tombstone or a missing row."""
        found = self.execute(_ROW, (row,)).fetchall() if row else []
        if not found:
            return None
        kv: KV = found[0]
        assert kv[0] == key, f"row {row} is of another key"
        return kv

    def exists(self, row: int) -> bool:
        """Return whether a history row exists and is not a tombstone."""
        return bool(
            row
            and self.execute(
                "SELECT 1 FROM history WHERE id = ? AND version > 0", (row,)
            ).fetchall()
        )

    # --- for the writer ---------------------------------------------------------------------------

    def latest(self, keys: Collection[bytes]) -> dict[bytes, Latest]:
        """Return the newest history row of each key that has one, including tombstones."""
        if len(keys) == 1:
            (only,) = keys
            rows = self.execute(_LATEST_ONE, (only,)).fetchall()
            return {only: rows[0]} if rows else {}
        # Sorted keys share B-tree pages with their neighbours while those are in the CPU cache.
        found = self.execute(_LATEST_MANY, (apsw.carray(tuple(sorted(keys))),)).fetchall()
        return {key: (row, create, version, lease) for key, row, create, version, lease in found}
