"""Computes HashKV, the hash of the key history, with the same result as etcd.

Compacted history rows are deleted in the background, so members may differ in which of them they
still hold. The hash therefore skips every row that the last compaction has made obsolete, whether
or not it has been deleted yet. The other rows are encoded as etcd encodes them, so an etcd member
with the same data computes the same hash. If another compaction happens during the computation, the
computation restarts.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final

import google_crc32c
import msgpack

from trouped.kv.store import Row, row_id
from trouped.storage.bolt.records import KEY, encode_change, revision_key
from trouped.storage.db.row_search import RowSearch
from trouped.storage.db.schema import BLANKS
from trouped.storage.db.zero_tails import VALUE
from trouped.storage.read.scan import SlicedHash

ROWS_MAX: Final = 500
BYTES_MAX: Final = 256 << 10
"""One read stops at ROWS_MAX rows or at this many bytes, whichever comes first."""
KEYS_KEPT: Final = 1000
# A value edited in the SQLite shell usually becomes TEXT. The casts let such damage be hashed.
_ROWS: Final = (
    "SELECT h.id, CAST(h.key AS BLOB), h.create_revision, h.version, h.lease, "
    f"CAST({VALUE} AS BLOB), ifnull(k.id, 0) "
    "FROM history h LEFT JOIN key k ON k.key = h.key WHERE h.id > ? AND h.id < ? "
    "ORDER BY h.id"
)


class HistoryHash(SlicedHash):
    """Hashes the history up to a revision, 0 for the newest."""

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        compact = -2
        while compact != self.compact_revision:
            compact = self.compact_revision
            yield from self._hash(compact)

    def _hash(self, compact: int) -> Iterator[None]:
        blanks = [each for each in self._blanks() if each <= self.at]
        living = bool(blanks)
        for kv in self.kvs(b"", None, values=False) if not living else ():
            if kv is not None:
                living = True
                break
            yield
        # If no key exists, etcd's compaction is assumed to keep the keys of the compact revision.
        kept_at = self.at if living else compact
        last_blank = blanks[-1] if blanks else 0
        bound = row_id(kept_at + 1)
        kept: dict[bytes, int] = {}  # caches the row at `kept_at` of keys that changed later
        crc = google_crc32c.value(KEY)
        last_row = 0
        while rows := self._rows(last_row):
            pieces: list[bytes] = []
            for row, newest in rows:
                key = row.key
                while blanks and row_id(blanks[0]) < row.id:
                    pieces += _blank(blanks.pop(0), last_blank, compact)
                if row.revision <= compact and row.version and newest >= bound:
                    if key not in kept:
                        if len(kept) == KEYS_KEPT:
                            kept.clear()
                        kept[key] = yield from self._row_at(kept_at, key, newest, compact)
                    newest = kept[key]
                if row.revision > compact or (row.version and newest == row.id):
                    pieces += encode_change(row)
                yield
                if compact != self.compact_revision:
                    return
            crc = google_crc32c.extend(crc, b"".join(pieces))
            last_row = row.id
        for blank in blanks:
            crc = google_crc32c.extend(crc, b"".join(_blank(blank, last_blank, compact)))
        self.hash = crc

    def _row_at(
        self, revision: int, key: bytes, row: int, compact: int
    ) -> Generator[None, None, int]:
        """Return the id of a key's history row at `revision`, searching back from `row`.

        If a compaction interrupts the search, the result is the id of a newer row.
        """
        search = RowSearch([(key, row)], revision)
        while not search.done and compact == self.compact_revision:
            search.step(self.queries.execute)
            yield
        return search.rows[key]

    def _rows(self, last_row: int) -> list[tuple[Row, int]]:
        """Return the next batch of history rows after a row id, each with its key's newest id."""
        rows: list[tuple[Row, int]] = []
        size = 0
        cursor = self.queries.execute(_ROWS, (last_row, row_id(self.at + 1)))
        for *columns, newest in cursor:
            row = Row._make(columns)
            rows.append((row, newest))
            size += len(row.key) + len(row.value)
            if len(rows) == ROWS_MAX or size >= BYTES_MAX:
                break
        cursor.close()
        return rows

    def _blanks(self) -> list[int]:
        statement = "SELECT value FROM meta WHERE name = ?"
        found = self.queries.execute(statement, (BLANKS,)).fetchall()
        return msgpack.unpackb(found[0][0]) if found else []


def _blank(revision: int, last: int, compact: int) -> list[bytes]:
    """Return the bytes to hash for a revision that changes no key.

    etcd treats that kind of revision as a change to a key with an empty name.
    """
    return [revision_key(revision)] if revision > compact or revision == last else []
