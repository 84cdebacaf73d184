"""HashKV: etcd's hash over the history of keys, the same number for the same content.

It goes over the rows that a finished compaction leaves, as etcd would have written them, so neither
pruning nor who keeps them makes a difference. A compaction while it runs begins it anew.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final

import google_crc32c
import msgpack

from trouped.kv.store import SUB_BITS, row_id
from trouped.storage.bolt.records import KEY, Change, encode_change, revision_key
from trouped.storage.read.scan import SlicedHash

BLANKS: Final = "etcd_blanks"
"""In the table meta: revisions without a change, msgpack; a restored backup may have some."""
ROWS_MAX: Final = 500
BYTES_MAX: Final = 256 << 10
"""Of rows read at once, whichever comes first."""
KEYS_KEPT: Final = 1000
# Cast, because who damages a value with an SQLite shell mostly leaves a text: that has a hash too.
_ROWS: Final = (
    "SELECT h.id, CAST(h.key AS BLOB), h.create_revision, h.version, h.lease, "
    "CAST(h.value AS BLOB), ifnull(k.id, 0) "
    "FROM history h LEFT JOIN key k ON k.key = h.key WHERE h.id > ? AND h.id < ? "
    "ORDER BY h.id"
)


class HistoryHash(SlicedHash):
    """Hashes the history up to a revision, 0 for the newest."""

    def work(self) -> Iterator[None]:
        """See SlicedRead."""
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
        # Where no key lives etcd's compaction is taken to have left what lived at its revision.
        kept_at = self.at if living else compact
        last_blank = blanks[-1] if blanks else 0
        bound = row_id(kept_at + 1)
        kept: dict[bytes, int] = {}  # the row at `kept_at` of some keys that have changed since
        crc = google_crc32c.value(KEY)
        place = 0
        while rows := self._rows(place):
            pieces: list[bytes] = []
            for *change, newest in rows:
                row, key, _, version, *_ = change
                while blanks and row_id(blanks[0]) < row:
                    pieces += _blank(blanks.pop(0), last_blank, compact)
                if row >> SUB_BITS <= compact and version and newest >= bound:
                    if key not in kept:
                        if len(kept) == KEYS_KEPT:
                            kept.clear()
                        kept[key] = yield from self._row_at(kept_at, newest, compact)
                    newest = kept[key]
                if row >> SUB_BITS > compact or (version and newest == row):
                    pieces += encode_change(_change(change))
                yield
                if compact != self.compact_revision:
                    return
            crc = google_crc32c.extend(crc, b"".join(pieces))
            place = rows[-1][0]
        for blank in blanks:
            crc = google_crc32c.extend(crc, b"".join(_blank(blank, last_blank, compact)))
        self.hash = crc

    def _row_at(self, revision: int, row: int, compact: int) -> Generator[None, None, int]:
        """Return a key's row at a revision; any that is newer if a compaction comes between."""
        there = False
        while not there and compact == self.compact_revision:
            row, there = self._queries.walk(row, revision)
            yield
        return row

    def _rows(self, place: int) -> list[Any]:
        """Return some of the rows behind a row id."""
        rows: list[Any] = []
        size = 0
        cursor = self._queries.execute(_ROWS, (place, row_id(self.at + 1)))
        for row in cursor:
            rows.append(row)
            size += len(row[1]) + len(row[5])
            if len(rows) == ROWS_MAX or size >= BYTES_MAX:
                break
        cursor.close()
        return rows

    def _blanks(self) -> list[int]:
        statement = "SELECT value FROM meta WHERE name = ?"
        found = self._queries.execute(statement, (BLANKS,)).fetchall()
        return msgpack.unpackb(found[0][0]) if found else []


def _blank(revision: int, last: int, compact: int) -> list[bytes]:
    """Return a revision without a change, which counts as a living key without a name."""
    return [revision_key(revision)] if revision > compact or revision == last else []


def _change(row: list[object]) -> Change:
    return tuple(row)  # type: ignore[return-value]
