"""An in-memory database with SQLite's durability: commits survive a crash, but not a power loss.

This models WAL mode with synchronous=NORMAL. A power loss reverts to the last checkpoint, or to any
later commit. Every committed state is an immutable value, so a snapshot, a view or the durable
state is just a reference.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

from tests.sim.world import World
from tests.support.kv.memory import MemoryStore, _Data
from trouped.kv.cluster import Member, Past
from trouped.kv.store import HistoryRow, Latest, Result, State
from trouped.storage.db.database import snapshot_name

FIRST = snapshot_name(0, 0)


class SimStore(MemoryStore):
    """MemoryStore with cheap transactions and states that can be kept."""

    def __init__(self, data: _Data | None = None) -> None:
        super().__init__()
        if data is not None:
            self._committed = self._data = data
        self.on_rows: Callable[[list[HistoryRow]], None] = lambda rows: None
        self.on_commit: Callable[[str], None] = lambda operation: None
        self._written: list[HistoryRow] = []
        # Simulated clients have no leases, users or v2 keys.
        self.row_sum = SimpleNamespace(value=lambda note_progress: 0)

    @property
    def committed(self) -> _Data:
        """The state others see; it never changes."""
        return self._committed

    def load(self) -> State:
        """See Store."""
        return copy.deepcopy(self._committed.state)

    def begin(self) -> None:
        """See Store."""
        assert self._data is self._committed, "a transaction is open"
        self._data = _fork(self._committed)
        self._written = []

    def commit(self) -> None:
        """See Store."""
        self.on_commit("before commit")
        super().commit()
        self.on_rows(self._written)
        self.on_commit("after commit")

    def write(self, history: list[HistoryRow], latest: dict[bytes, Latest]) -> None:
        """See Store."""
        rows = self._data.history
        last = next(reversed(rows)) if rows else 0
        for row in history:
            assert row[0] > last, "row ids ascend"
            last = row[0]
            rows[last] = row
        self._data.latest.update(latest)
        self._written += history

    # --- what the applier asks of SqliteStore besides ---------------------------------------------

    def abandon(self) -> None:
        """See SqliteStore."""
        self.rollback()

    def wal_frames(self) -> int:
        """See SqliteStore."""
        return 0

    wal_bytes = wal_frames
    page_bytes = 4096

    def total_changes(self) -> int:
        """See SqliteStore. Only the pace of pruning depends on it."""
        return 0

    def sizes(self) -> tuple[int, int]:
        """See SqliteStore."""
        return 0, 0

    def read_ahead(self) -> None:
        """There is no cache to fill."""

    def pruned_to(self) -> int:
        """See SqliteStore."""
        return -1

    def session_results(self, session_id: int, ids: range) -> dict[int, Result]:
        """See storage.read.reader.View."""
        return self.results(session_id, ids.start, ids.stop - 1)

    def report_progress_to(self, report: object) -> None:
        """There are no long statements."""


def _fork(data: _Data) -> _Data:
    """Copy what a transaction changes in place; records are replaced, never changed."""
    state = data.state
    copied = dataclasses.replace(
        state,
        progress=dataclasses.replace(state.progress),
        members=dict(state.members),
        alarms=set(state.alarms),
        sessions=dict(state.sessions),
    )
    kept = {session: dict(results) for session, results in data.kept.items()}
    fields: dict[str, Any] = {"state": copied, "kept": kept, "v2": copy.deepcopy(data.v2)}
    for field in dataclasses.fields(data):
        if field.name not in fields:
            fields[field.name] = dict(getattr(data, field.name))
    return _Data(**fields)


class View:
    """One read transaction: implements what Reads and kv.range ask of storage.read.reader.View."""

    def __init__(self, store: SimStore) -> None:
        self.store = SimStore(store.committed)
        progress = store.committed.state.progress
        self.applied_index = progress.applied_index
        self.applied_term = progress.applied_term
        self.revision = progress.revision
        self.compact_revision = progress.compact_revision

    def members(self) -> list[Member]:
        """See storage.read.reader.View."""
        return list(self.store.committed.state.members.values())

    def past(self) -> Past:
        """See storage.read.reader.View."""
        return self.store.committed.state.past


class SimReader:
    """A gateway's connection, which stays on its file until `reopen` is called."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.reopen()

    def reopen(self) -> None:
        """Switch to the current database file."""
        self._generation = self._database.current
        self._store = self._database.store

    def close(self) -> None:
        """See storage.read.reader.Reader."""

    @contextmanager
    def view(self) -> Iterator[View]:
        """Open one read transaction."""
        if self._database.current == self._generation:
            self._store = self._database.store
        yield View(self._store)


class Database:
    """The database directory of one member."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.files: dict[str, _Data] = {FIRST: _Data()}
        self.current = FIRST
        self.store = SimStore(self.files[FIRST])
        self._durable = self.store.committed
        self._since: list[_Data] = []
        self.on_rows: Callable[[list[HistoryRow]], None] = lambda rows: None
        self.on_commit: Callable[[str], None] = lambda operation: None

    def open(self) -> SimStore:
        """Open the file in use for a new writer; an open transaction of the one before is gone."""
        return self._store_of(self.store.committed)

    def adopt(self, store: SimStore) -> SimStore:
        """Make this store the one in use."""
        self.store = store
        return store

    def open_installed(self, term: int, index: int) -> SimStore:
        """Open a received snapshot, as storage.database.open_installed."""
        return self._store_of(self.files[snapshot_name(term, index)])

    def set_current(self, name: str) -> None:
        """Durably switch to another database file."""
        self.current = name
        self.store = self._store_of(self.files[name])
        self._durable = self.files[name]
        self._since = []

    def _store_of(self, data: _Data) -> SimStore:
        store = SimStore(data)
        store.on_rows, store.on_commit = self.on_rows, self._committed
        return store

    def _committed(self, operation: str) -> None:
        self.on_commit(operation)
        if operation == "after commit":
            self._since.append(self.store.committed)

    @property
    def durable(self) -> _Data:
        """The oldest state to which a power loss can set the database back."""
        return self._durable

    def checkpoint(self) -> tuple[int, int]:
        """Make what is committed durable; return its (applied index, term)."""
        self._durable = self.store.committed
        self._since = []
        progress = self._durable.state.progress
        return progress.applied_index, progress.applied_term

    def lose_power(self) -> None:
        """Fall back to the durable state, or any commit since."""
        left = self._world.chance.choice([self._durable, *self._since])
        if left is not self.store.committed:
            self._world.point("database fell back")
        self.store = self._store_of(left)
        self._durable = left
        self._since = []
