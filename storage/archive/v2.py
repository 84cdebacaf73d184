"""The changes to the v2 API's tree: their journal in a member's database, and their replay.

The batches of release 0.8 have no v2 keys. Each later one names the tree's index that its changes
follow, which shows a restore whether any are missing.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Final, NamedTuple

import msgpack

from trouped.kv.replay import ReplayError
from trouped.kv.store import Progress
from trouped.kv.v2.node import ROOT, Node
from trouped.kv.v2.rows import FIRST_INDEX
from trouped.storage.bolt.records import COUNTER_MAX
from trouped.storage.db.queries import Queries
from trouped.storage.db.schema import V2_EXISTS, has_table
from trouped.storage.db.store import SqliteStore
from trouped.storage.db.v2_tree import BUFFER_BYTES_MAX, TreeRows, tree_reads, tree_rows

JOURNAL_BYTES: Final = 32 << 20
_ROW_BYTES: Final = 30
_RESTART: Final = """
-- `offset` is the total size of all changes up to this one, and `number` the tree's index after it.
-- The journal is complete after the position of its first row, whose `steps` may be empty.
CREATE TABLE IF NOT EXISTS journal_v2 (
    offset INTEGER PRIMARY KEY,
    revision INTEGER NOT NULL,
    raft_index INTEGER NOT NULL,
    number INTEGER NOT NULL,
    steps BLOB NOT NULL
);
DELETE FROM journal_v2;
INSERT INTO journal_v2 VALUES (0, ?, ?, ?, x'');
"""
_NEWEST_FIRST: Final = (
    "SELECT revision, raft_index, number, steps FROM journal_v2 ORDER BY offset DESC"
)
_NODE_TYPES: Final = (bytes, bool, bytes, int, int, int)


class Change(NamedTuple):
    """What one request or expiry has done to the tree."""

    revision: int
    raft_index: int
    number: int
    """The tree's index afterwards."""
    steps: bytes
    """A MessagePack list with the fields of each node that was put, and each removed path."""


class V2Changes(NamedTuple):
    """Changes that can be applied to a tree that has reached the index `after`."""

    after: int = 0
    """0 if the batch says nothing about the tree."""
    changes: Sequence[Change] = ()


def _index(queries: Queries) -> int:
    return tree_reads(queries).index()


def _is_kept(queries: Queries) -> bool:
    statement = "SELECT number FROM journal_v2 ORDER BY offset DESC LIMIT 1"
    exists = has_table(queries.execute, "journal_v2")
    return exists and bool(queries.execute(statement).get == _index(queries))


def resume_journal(store: SqliteStore) -> bool:
    """Restart the journal if the tree has changed without it, and return whether it has."""
    if _is_kept(store):
        return False
    position = store.execute("SELECT revision, applied_index FROM progress").get
    store.execute(_RESTART, (*position, _index(store)))
    return True


def journaled_rows(store: SqliteStore, progress: Progress) -> TreeRows:
    """Return a writer for the tree that keeps the journal. It creates the tree if needed."""
    if not store.execute(V2_EXISTS).fetchall():
        tree_rows(store)
        store.execute(_RESTART, (0, 0, FIRST_INDEX))
    return _JournaledRows(store, progress)


class _JournaledRows(TreeRows):
    __slots__ = ("_changes", "_pending_bytes", "_progress", "_steps")

    def __init__(self, store: SqliteStore, progress: Progress) -> None:
        super().__init__(store)
        self._progress = progress
        self._steps: list[object] = []
        self._changes: list[tuple[int, int, int, int, bytes]] = []
        self._pending_bytes = 0

    def put(self, node: Node) -> None:
        super().put(node)
        self._steps.append(
            (node.path, node.is_dir, node.value, node.created, node.modified, node.expires)
        )

    def remove(self, node: Node) -> None:
        super().remove(node)
        self._steps.append(node.path)

    def add_event(self, index: int, path: bytes, kind: int, data: bytes) -> None:
        super().add_event(index, path, kind, data)
        steps, self._steps, progress = msgpack.packb(self._steps), [], self._progress
        self._pending_bytes += _ROW_BYTES + len(steps)
        self._changes.append(
            (self._pending_bytes, progress.revision, progress.applied_index, index, steps)
        )
        if self._pending_bytes > BUFFER_BYTES_MAX:
            self._write_changes()

    def save(self, index: int, counts: list[int]) -> None:
        super().save(index, counts)
        self._write_changes()

    def _write_changes(self) -> None:
        if self._changes:
            end: int = self._execute("SELECT max(offset) FROM journal_v2").get
            rows = [(end + offset, *rest) for offset, *rest in self._changes]
            self._write("INSERT INTO journal_v2 VALUES (?, ?, ?, ?, ?)", rows)
            self._execute("DELETE FROM journal_v2 WHERE offset < ?", (end - JOURNAL_BYTES,))
            self._changes, self._pending_bytes = [], 0


def is_used(queries: Queries) -> bool:
    """Return whether the tree has keys or has had requests. A restore alone raises its index."""
    tree = tree_reads(queries)
    return any(tree.counts()) or bool(tree.children(ROOT.path, limit=1))


def has_changed(queries: Queries, position: tuple[int, int]) -> bool:
    """Return whether the journal has a change after a position."""
    if not _is_kept(queries):
        return False
    statement = (
        "SELECT (revision, raft_index) > (?, ?) AND length(steps) "
        "FROM journal_v2 ORDER BY offset DESC LIMIT 1"
    )
    return bool(queries.execute(statement, position).get)


def changes_between(
    queries: Queries, start: tuple[int, int], end: tuple[int, int]
) -> tuple[V2Changes, bool]:
    """Return the changes between two positions, and whether the journal still has them.

    If it does not, they follow the present index, so a restore needs a later snapshot.
    """
    if not is_used(queries):
        return V2Changes(), True
    found: list[Change] = []
    if _is_kept(queries):
        with closing(queries.execute(_NEWEST_FIRST)) as cursor:
            for change in map(Change._make, cursor):
                if change[:2] <= start:
                    return V2Changes(change.number, found[::-1]), True
                if change[:2] <= end:
                    found.append(change)
    return V2Changes(_index(queries)), False


class TreeReplay:
    """Applies the changes of batches to a restored store."""

    def __init__(self, store: SqliteStore) -> None:
        self._store = store
        self._index = _index(store)
        self.is_incomplete = False
        """Whether the tree may lack changes that precede the last batch."""

    def apply(self, batch: V2Changes | None, last_revision: int) -> None:
        """Apply a batch up to a revision. None is a batch of release 0.8. Raises ReplayError."""
        if batch is None:
            self.is_incomplete = self.is_incomplete or self._index > FIRST_INDEX
        elif batch.after:
            self.is_incomplete = batch.after > self._index
        if batch is None or self.is_incomplete:
            return
        wanted = (one for one in batch.changes if one.revision <= last_revision)
        if changes := [one for one in wanted if one.number > self._index]:
            rows = tree_rows(self._store)
            for change in changes:
                _apply_steps(rows, change)
            self._index = changes[-1].number
            rows.save(self._index, [])


def _apply_steps(rows: TreeRows, change: Change) -> None:
    try:
        if change.number > COUNTER_MAX:
            raise ValueError("out of range")
        for step in msgpack.unpackb(change.steps):
            if type(step) is bytes and (node := rows.node(step)):
                rows.remove(node)
            elif tuple(map(type, step)) == _NODE_TYPES and step[0].startswith(b"/"):
                rows.put(Node(*step))
            else:
                raise ValueError("neither a node nor the path of one")
    except ValueError, TypeError, OverflowError:
        raise ReplayError(f"the change of v2 index {change.number} does not fit the tree") from None
