"""Reads the changes that follow a position from a member's database, for the next segment."""

from __future__ import annotations

import time
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgpack

from trouped.kv.replay import Revisions, Row
from trouped.kv.store import SUB_BITS, SUB_MAX, row_id
from trouped.storage.archive.journal import journal_start
from trouped.storage.archive.segment import SEGMENT_BYTES_MAX, Batch, Position
from trouped.storage.db.database import open_current
from trouped.storage.db.queries import Queries
from trouped.storage.db.schema import signed, unsigned
from trouped.storage.db.store import meta

SEGMENT_BYTES: Final = 4 << 20
"""A segment ends with the revision that brings it to this size."""
LAST_INDEX: Final = 1 << 62
"""A Raft index that stands for all events at a revision."""
_ROW_BYTES: Final = 50
_CACHE_KIB: Final = 2048  # nearly every page is read once
_COLUMNS: Final = "SELECT id, key, create_revision, version, lease, value FROM history"
_EVENTS: Final = (
    "SELECT revision, raft_index, event FROM journal WHERE (revision, raft_index) > (?, ?) "
    "AND (revision, raft_index) <= (?, ?) ORDER BY revision, raft_index, offset"
)


class Mark(NamedTuple):
    """A position, and a Unix time by which the member had reached it."""

    position: Position
    time_ms: int


class GapError(Exception):
    """The changes after a position cannot be archived. The text says why."""


def now_ms() -> int:
    """Return the Unix time in milliseconds, rounded up."""
    return time.time_ns() // 1_000_000 + 1


@contextmanager
def view_of(directory: Path) -> Iterator[View]:
    """Open a read transaction on the current database file."""
    _, connection = open_current(directory)
    try:
        connection.pragma("cache_size", -_CACHE_KIB)
        connection.execute("BEGIN")
        yield View(Queries(connection))
    finally:
        connection.close(force=True)


class View:
    """The database at one applied index."""

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        revision, index, term, compact_revision = queries.execute(
            "SELECT revision, applied_index, applied_term, compact_revision FROM progress"
        ).get
        self.newest = Mark(Position(revision, index), now_ms())
        self.applied_term: int = term
        self.compact_revision: int = compact_revision
        self.journal_start = journal_start(queries)
        self.session = unsigned(
            queries.execute("SELECT id FROM sessions ORDER BY place DESC LIMIT 1").get or 0
        )
        self._pruned_to = meta(queries, "prune_target", -1)

    def has_session(self, session: int) -> bool:
        """Return whether this cluster has ever opened a session. The journal must exist."""
        statement = "SELECT 1 FROM journal_sessions WHERE id = ?"
        return bool(self._queries.execute(statement, (signed(session),)).fetchall())

    def last_row_crc(self, revision: int) -> int | None:
        """Return a checksum of a revision's last row; None if it may have been pruned."""
        if self._pruned_to > revision:
            return None
        rows = self._queries.execute(
            f"{_COLUMNS} WHERE id >= ? AND id < ? ORDER BY id DESC LIMIT 1",
            (row_id(revision), row_id(revision + 1)),
        ).fetchall()
        return crc32(msgpack.packb(rows))

    def changes(self, start: Position, marks: Sequence[Mark]) -> tuple[Position, list[Batch]]:
        """Return the next changes after `start`, cut at the marks, and their end. Raises GapError.

        Compacted history can still be read, as long as it has not been pruned.
        """
        if self._pruned_to > start.revision:
            raise GapError("the history was compacted")
        if self.journal_start is None or self.journal_start > start:
            raise GapError("the member has no record of the changes to leases and users")
        rows, end = self._rows(start.revision)
        events = self._queries.execute(_EVENTS, (*start, *end)).fetchall()
        cuts = [mark for mark in marks if start < mark.position < end]
        reached = next((mark for mark in marks if mark.position >= end), self.newest)
        batches = []
        for cut in (*cuts, Mark(end, reached.time_ms)):
            batch = self._batch(rows, events, start, cut)
            if batch.revisions.last != cut.position.revision:
                raise GapError("the revision was raised without a change")
            if batch.revisions.rows or batch.revisions.events:
                batches.append(batch)
            start = cut.position
        return end, batches

    def _rows(self, after: int) -> tuple[list[Row], Position]:
        rows: list[Row] = []
        size, following = 0, row_id(after + 1)
        cursor = self._queries.execute(f"{_COLUMNS} WHERE id >= ? ORDER BY id", (following,))
        end = self.newest.position
        for row in cursor:
            if size >= SEGMENT_BYTES:
                if not row[0] & SUB_MAX:
                    end = Position(rows[-1][0] >> SUB_BITS, LAST_INDEX)
                    break
                if size > SEGMENT_BYTES_MAX // 2:
                    raise GapError("one revision is too large for a segment")
            rows.append(row)
            size += len(row[1]) + len(row[5]) + _ROW_BYTES
        cursor.close(force=True)
        if rows and (rows[0][0], end.revision - after) != (following, _revisions_in(rows)):
            raise GapError("the revision was raised without a change")
        return rows, end

    def _batch(self, rows: list[Row], events: list[Any], start: Position, end: Mark) -> Batch:
        low, high = (
            bisect_left(rows, row_id(position.revision + 1), key=itemgetter(0))
            for position in (start, end.position)
        )
        first, last = (
            bisect_right(events, position, key=itemgetter(0, 1))
            for position in (start, end.position)
        )
        own = events[first:last]
        decoded = [(revision, *msgpack.unpackb(event)) for revision, _, event in own]
        revisions = Revisions(start.revision, rows[low:high], decoded, self.compact_revision)
        return Batch(end.time_ms, revisions, [index for _, index, _ in own])


def _revisions_in(rows: list[Row]) -> int:
    return sum([not row[0] & SUB_MAX for row in rows])
