"""Computes Maintenance.Hash, one number for the whole state, so that members can be compared.

It covers the replicated state that clients can observe: the current keys, the compact revision,
leases, members, alarms, the cluster version, users, roles and the latest v2 events. It excludes
pruning progress and the sessions of gateway actors.
"""

from collections.abc import Iterator
from typing import Final
from zlib import crc32

from trouped.kv.store import KV
from trouped.storage.db.schema import V2_EXISTS
from trouped.storage.read.scan import SlicedHash
from trouped.storage.read.windows import RangeCursor, list_kvs

_ROWS: Final = 1000
_EVENTS_BYTES: Final = 4 << 20
"""Above this total size only the lengths of v2 events are hashed; reading them would block."""
_LEASES: Final = (
    "SELECT id, ttl, remaining_ttl, granted_index FROM leases WHERE id > ? ORDER BY id LIMIT ?"
)
_SMALL: Final = (
    "SELECT id, name, peer_urls, client_urls, is_learner FROM members ORDER BY id",
    "SELECT member_id, alarm FROM alarms ORDER BY member_id, alarm",
    "SELECT value FROM meta WHERE name = 'cluster_version'",
    "SELECT value FROM meta WHERE name = 'downgrade' AND value != ''",
    "SELECT name, value FROM meta WHERE name >= 'auth' AND name < 'auth0' ORDER BY name",
)


class StateHash(SlicedHash):
    """Hashes the whole replicated state, in steps that may span several read transactions.

    Members, alarms, users and other metadata are hashed first, in the first transaction. Unlike
    keys, they have no MVCC history, so a later transaction could not read them as they were when
    the hash began.
    """

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        rest = crc32(b"%d %d" % (self.at, self.compact_revision))
        for statement in _SMALL:
            rest = crc32(repr(self.queries.execute(statement).fetchall()).encode(), rest)
        if self.queries.execute(V2_EXISTS).fetchall():
            rest = self._of_tree(rest)
        last = -(1 << 63)
        while rows := self.queries.execute(_LEASES, (last, _ROWS)).fetchall():
            rest = crc32(repr(rows).encode(), rest)
            last = rows[-1][0]
            yield
        self.hash = 0
        cursor = RangeCursor(self, b"", None, values=True)
        while not cursor.done:
            self._add((yield from cursor.read(list_kvs)))
            self.held_bytes = len(cursor.key)
            yield
        self.hash = crc32(b"%d" % rest, self.hash)

    def _add(self, kvs: list[KV]) -> None:
        for key, value, *numbers in kvs:
            text = b"%d %d %d %d %d " % (len(key), *numbers)
            self.hash = crc32(value, crc32(key, crc32(text, self.hash)))

    def _of_tree(self, rest: int) -> int:
        """Add the v2 store to `rest`, the hash of the other state, within one read transaction.

        The latest v2 events are hashed in place of the tree. The tree may be too large for one
        transaction, and it keeps no old versions, so a second transaction could not read the same
        state.
        """
        from trouped.storage.db.v2_tree import TreeReads  # most members never need it

        reads = TreeReads(self.queries)
        index = reads.index()
        found = [(*event, reads.event_bytes(event[0])) for event in reads.events(0, index)]
        rest = crc32(repr((index, reads.counts(), found)).encode(), rest)
        if sum(event[3] for event in found) <= _EVENTS_BYTES:
            for event in found:
                rest = crc32(reads.event(event[0]), rest)
        return rest
