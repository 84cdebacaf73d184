"""Computes HashKV, the hash of the key history, with the same result as etcd.

Compacted history rows are deleted in the background, so members may differ in which of them they
still hold. The hash therefore skips every row that the last compaction has made obsolete, whether
or not it has been deleted yet. The other rows are encoded as etcd encodes them, so an etcd member
with the same data computes the same hash. If another compaction happens during the computation, the
computation restarts.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

import google_crc32c

from trouped.kv.store import row_id
from trouped.storage.bolt.records import KEY, Change, Entry, encode_changes, revision_key
from trouped.storage.db.row_search import RowSearch
from trouped.storage.db.store import load_blanks
from trouped.storage.db.zero_tails import VALUE
from trouped.storage.read.range_pieces import PAIR_BYTES
from trouped.storage.read.scan import SlicedHash
from trouped.storage.read.windows import RangeCursor, list_kvs

ROWS_MAX: Final = 500
BYTES_MAX: Final = 256 << 10
"""One read stops at ROWS_MAX rows or at this many bytes, whichever comes first."""
# A value edited in the SQLite shell usually becomes TEXT. The casts let such damage be hashed.
_ROWS: Final = (
    f"SELECT id, CAST(key AS BLOB), create_revision, version, lease, CAST({VALUE} AS BLOB) "
    "FROM history h WHERE id > ? AND id < ? ORDER BY id LIMIT ?"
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
        blanks = [each for each in load_blanks(self.queries) if each <= self.at]
        first = RangeCursor(self, b"", None, values=False, limit=1)
        while not (blanks or first.done):
            yield from first.read(list_kvs)
            yield
        # If no key exists, etcd's compaction is assumed to keep the keys of the compact revision.
        kept_at = self.at if blanks or first.count else compact
        # etcd treats a blank as a change to a key with an empty name.
        blanks = [each for each in blanks if each > compact or each == blanks[-1]]
        uncompacted = row_id(compact + 1)
        kept: dict[bytes, int] = {}  # the row at `kept_at` of each compacted key in a batch
        self.hash = google_crc32c.value(KEY)
        last_row = 0
        while rows := self._rows(last_row):
            last_row, *_ = rows[-1]
            compacted = rows[: bisect_left(rows, (uncompacted,))]
            keys = {key for _, key, _, version, _, _ in compacted if version}
            newest = self.queries.latest(keys).items() if keys else ()
            # A key that was in the previous batch too is not searched for again.
            search = RowSearch(((key, kept.get(key, row)) for key, (row, *_) in newest), kept_at)
            while not search.done and compact == self.compact_revision:
                search.step(self.queries.execute)
                yield
            kept = search.rows
            rows[: len(compacted)] = _without_obsolete(compacted, kept)
            entries = list(encode_changes(rows))
            while blanks and row_id(blanks[0]) < last_row:
                insort(entries, (revision_key(blanks.pop(0)), b""))
            self._add(entries)
            del entries  # a second copy of the rows
            yield
            if compact != self.compact_revision:
                return
        self._add((revision_key(blank), b"") for blank in blanks)

    def _add(self, entries: Iterable[Entry]) -> None:
        self.hash = google_crc32c.extend(self.hash, b"".join(chain.from_iterable(entries)))

    def _rows(self, last_row: int) -> list[Change]:
        """Return the next batch of history rows after a row id."""
        rows: list[Change] = []
        size = 0
        cursor = self.queries.execute(_ROWS, (last_row, row_id(self.at + 1), ROWS_MAX))
        for row in cursor:
            rows.append(row)
            _, key, _, _, _, value = row
            size += len(key) + len(value)
            if size >= BYTES_MAX:
                break
        cursor.close()
        self.held_bytes = size + len(rows) * PAIR_BYTES
        return rows


def _without_obsolete(compacted: list[Change], kept: dict[bytes, int]) -> list[Change]:
    """Return the puts among compacted rows that are in `kept`."""
    found = []
    for change in compacted:
        row, key, _, version, _, _ = change
        if version and kept.get(key) == row:
            found.append(change)
    return found
