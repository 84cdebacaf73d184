"""The interface through which Raft reads its durable log, and an in-memory implementation.

Raft only reads through this interface. The application does the writes that a Ready or a
MsgStorageAppend requests. The log starts after the snapshot; of the entry at the snapshot's index,
only the term is known.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from trouped.raft.errors import (
    CompactedError,
    InvariantError,
    SnapshotOutOfDateError,
    UnavailableError,
)
from trouped.raft.size import limit_size
from trouped.raft.state import ConfState, Entry, HardState, Snapshot, SnapshotMetadata


class Storage(Protocol):
    """Read access to the durable Raft log. Any error not documented here is fatal."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the saved hard state and configuration; both are empty for a new member."""
        ...

    def entries(self, lo: int, hi: int, max_size: int) -> tuple[Entry, ...]:
        """Return the entries in [lo, hi), cut off at `max_size` bytes.

        The first entry is returned even if it is larger than that. Raises CompactedError,
        UnavailableError.
        """
        ...

    def term(self, index: int) -> int:
        """Return the term of an entry in [first_index()-1, last_index()].

        Raises CompactedError, UnavailableError.
        """
        ...

    def first_index(self) -> int:
        """Return the index of the first entry that entries() can return."""
        ...

    def last_index(self) -> int:
        """Return the index of the last entry, or of the snapshot if there is none."""
        ...

    def snapshot(self) -> Snapshot:
        """Return the newest snapshot. Raises SnapshotTemporarilyUnavailableError."""
        ...


class MemoryStorage:
    """Implements `Storage` with a list in memory.

    Invariants:
    - _entries[i].index == _offset + 1 + i.
    - _offset_term is the term of the entry at _offset, which is compacted away.
    - first_index() <= last_index() + 1.
    """

    __slots__ = ("_conf_state", "_entries", "_hard_state", "_offset", "_offset_term", "_snapshot")

    def __init__(self, *, conf_state: ConfState | None = None) -> None:
        self._hard_state = HardState()
        self._snapshot = Snapshot()
        self._conf_state = conf_state
        self._entries: list[Entry] = []
        self._offset = 0
        self._offset_term = 0

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the saved hard state and configuration.

        The configuration is the snapshot's, unless one was given to the constructor or to
        `set_conf_state`.
        """
        return self._hard_state, self._conf_state or self._snapshot.metadata.conf_state

    def set_hard_state(self, hard_state: HardState) -> None:
        """Remember the hard state."""
        self._hard_state = hard_state

    def set_conf_state(self, conf_state: ConfState) -> None:
        """Set the configuration that `initial_state` returns in place of the snapshot's."""
        self._conf_state = conf_state

    def entries(self, lo: int, hi: int, max_size: int) -> tuple[Entry, ...]:
        """Implement `Storage.entries`."""
        if lo <= self._offset:
            raise CompactedError
        if hi > self.last_index() + 1:
            raise InvariantError(
                f"entries' hi({hi}) is out of bound lastindex({self.last_index()})"
            )
        if not self._entries:
            raise UnavailableError
        first = self._offset + 1
        return limit_size(tuple(self._entries[lo - first : hi - first]), max_size)

    def term(self, index: int) -> int:
        """Implement `Storage.term`."""
        position = index - self._offset - 1
        if position < 0:
            if position == -1:
                return self._offset_term
            raise CompactedError
        if position >= len(self._entries):
            raise UnavailableError
        return self._entries[position].term

    def first_index(self) -> int:
        """Implement `Storage.first_index`."""
        return self._offset + 1

    def last_index(self) -> int:
        """Implement `Storage.last_index`."""
        return self._offset + len(self._entries)

    def snapshot(self) -> Snapshot:
        """Implement `Storage.snapshot`."""
        return self._snapshot

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing any existing ones from the first new index on."""
        if not entries:
            return
        position = entries[0].index - self._offset - 1
        if position < 0:
            entries = entries[-position:]
            position = 0
            if not entries:
                return
        if position > len(self._entries):
            raise InvariantError(
                f"missing log entry [last: {self.last_index()}, append at: {entries[0].index}]"
            )
        if position < len(self._entries):
            del self._entries[position:]
        self._entries.extend(entries)

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot. Raises SnapshotOutOfDateError."""
        metadata = snapshot.metadata
        if 0 != self._snapshot.metadata.index >= metadata.index:
            raise SnapshotOutOfDateError
        self._snapshot = snapshot
        self._conf_state = None
        self._entries = []
        self._offset, self._offset_term = metadata.index, metadata.term

    def create_snapshot(
        self, index: int, conf_state: ConfState | None = None, data: bytes = b""
    ) -> Snapshot:
        """Record a snapshot at `index` without compacting. Raises SnapshotOutOfDateError."""
        if index <= self._snapshot.metadata.index:
            raise SnapshotOutOfDateError
        if index > self.last_index():
            raise InvariantError(f"snapshot {index} is out of bound lastindex({self.last_index()})")
        conf_state = conf_state or self._snapshot.metadata.conf_state
        self._snapshot = Snapshot(data, SnapshotMetadata(index, self.term(index), conf_state))
        return self._snapshot

    def compact(self, index: int) -> None:
        """Drop all entries up to and including `index`. Raises CompactedError."""
        if index <= self._offset:
            raise CompactedError
        if index > self.last_index():
            raise InvariantError(f"compact {index} is out of bound lastindex({self.last_index()})")
        term = self.term(index)
        del self._entries[: index - self._offset]
        self._offset, self._offset_term = index, term
