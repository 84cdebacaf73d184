"""The one true history: the entries that raft nodes pass on as committed, applied in memory.

It shares the state machine with the members, but no storage, cache, timer or message.
"""

from __future__ import annotations

from typing import NamedTuple

from tests.support.kv.memory import MemoryStore
from trouped.actors.messages import Apply
from trouped.kv.lease_ops import LeaseEvent
from trouped.kv.machine import Machine
from trouped.storage.db.entries import apply_entry


class Pair(NamedTuple):
    """A key's state after a change. Version 0 means that it was deleted."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


def pair_of(kv) -> Pair:
    return Pair(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


class History(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self.machine = Machine(self)
        self.begin()
        self.changes: list[Pair] = []
        self.granted: set[int] = set()
        self.revoked_at: dict[int, float] = {}
        self._entries: list[tuple[int, int, bytes]] = []

    def committed(self, message: Apply, now: float) -> None:
        entries = zip(message.terms, message.types, message.datas, strict=True)
        for index, entry in enumerate(entries, message.first_index):
            if index == len(self._entries) + 1:
                self._entries.append(entry)
                apply_entry(self.machine, index, *entry)
                self.machine.flush()
            assert self._entries[index - 1] == entry, f"two entries are committed at index {index}"
        for event, lease, *_ in self.machine.take_lease_facts():
            self.granted.add(lease)
            if event == LeaseEvent.REVOKED:
                self.revoked_at[lease] = now

    def write(self, history, latest) -> None:
        super().write(history, latest)
        self.changes += [
            Pair(row.key, row.value, row.create_revision, row.revision, row.version, row.lease)
            for row in history
        ]

    def pairs(self, prefix: bytes, revision: int) -> list[Pair]:
        """Return the keys with a prefix, as they were at a revision."""
        latest = {one.key: one for one in self.events(prefix, 0, revision)}
        return sorted(one for one in latest.values() if one.version)

    def events(self, prefix: bytes, first: int, last: int) -> list[Pair]:
        assert last <= self.machine.revision, f"revision {last} is not committed"
        found = (one for one in self.changes if first <= one.mod_revision <= last)
        return [one for one in found if one.key.startswith(prefix)]
