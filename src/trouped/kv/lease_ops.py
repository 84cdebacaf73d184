"""Applies the Raft entries that grant, revoke and checkpoint leases.

A checkpoint stores a lease's remaining TTL. Checkpoints and expiries are proposed by the lessor,
the actor that runs the lease timers on the leader.

Rules:

1. A lease is stored as one database row: its id, its TTL, its remaining TTL at the last checkpoint,
   and its *granted index*, the index of the Raft entry that granted it. Each key records its own
   lease, so there is no list of a lease's keys to maintain.
2. The lessor's requests are fenced. Each carries the proposing leader's term and the lease's
   granted index. The request is ignored if that term differs from the term of its Raft entry, or if
   that index differs from the stored lease's. So neither a deposed leader nor a late duplicate can
   affect a lease that was granted again with the same id.
3. A revocation deletes the lease's keys in one revision, in key order, as etcd's lessor does.

Each change to a lease is also recorded as an event in `Leases.facts`. The applier actor sends these
events to the lessor after the database transaction has committed.
"""

from collections import deque
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

import msgpack

from trouped.etcdpb.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest
from trouped.kv.apply import check_changes
from trouped.kv.batch import Op
from trouped.kv.errors import LEASE_EXIST, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, EtcdError
from trouped.kv.store import Lease, Progress, Result, Store
from trouped.kv.writer import HistoryWriter

TTL_MAX: Final = 9_000_000_000
"""The longest TTL that a lease can be granted, in seconds (etcd's MaxLeaseTTL)."""

ENDED_MAX: Final = 4096
"""How many ended leases are remembered."""

LEASE_OPS: Final = frozenset(
    (Op.LEASE_GRANT, Op.LEASE_REVOKE, Op.LEASE_EXPIRE, Op.LEASE_CHECKPOINT)
)


class LeaseEvent(IntEnum):
    """A change to a lease. The numbers are sent between actors, so never change them."""

    GRANTED = 1
    """The lease was granted. The event's `seconds` is the lease's TTL."""
    REVOKED = 2
    """The lease was revoked, by a client or on expiry. The event's `seconds` is 0."""
    CHECKPOINTED = 3
    """A checkpoint was stored. The event's `seconds` is the remaining TTL; 0 clears it."""


type LeaseFact = tuple[int, int, int, int]
"""An event for the lessor: (LeaseEvent, lease id, seconds, index of the granting entry)."""


class EndedLease(NamedTuple):
    """A lease that has expired or been revoked, which deleted `keys` keys at `revision`."""

    id: int
    granted_index: int
    ttl: int
    has_expired: bool
    keys: int
    revision: int


def encode_expiry(term: int, lease_id: int, granted_index: int) -> bytes:
    """Encode a LEASE_EXPIRE request. `term` is the term of the leader that proposes it."""
    data: bytes = msgpack.packb((term, lease_id, granted_index))
    return data


def encode_checkpoints(term: int, checkpoints: Sequence[tuple[int, int, int]]) -> bytes:
    """Encode a LEASE_CHECKPOINT request.

    Each checkpoint is (lease id, index of the entry that granted the lease, remaining seconds).
    """
    data: bytes = msgpack.packb((term, checkpoints))
    return data


def is_reset(op: int, data: bytes) -> bool:
    """Return whether a request only clears checkpoints."""
    return op == Op.LEASE_CHECKPOINT and not any(
        seconds for *_, seconds in msgpack.unpackb(data)[1]
    )


class Leases:
    """Applies lease requests to a store, and collects the resulting events for the lessor."""

    __slots__ = ("_ended", "_store", "_writer", "facts")

    def __init__(self, store: Store, writer: HistoryWriter) -> None:
        self._store = store
        self._writer = writer
        self.facts: list[LeaseFact] = []
        self._ended: deque[EndedLease] = deque(maxlen=ENDED_MAX)  # only the applier takes them

    def take_ended(self) -> list[EndedLease]:
        """Return and clear the latest leases that have ended since the last call, in order."""
        ended = list(self._ended)
        self._ended.clear()
        return ended

    def take_facts(self) -> list[LeaseFact]:
        """Return and clear the lease events since the last call, in order."""
        facts, self.facts = self.facts, []
        return facts

    def execute(self, op: int, data: bytes, progress: Progress) -> Result:
        """Apply a request in LEASE_OPS. Raises EtcdError, in which case nothing has changed."""
        if op == Op.LEASE_GRANT:
            return self._grant(LeaseGrantRequest.FromString(data), progress)
        if op == Op.LEASE_REVOKE:
            lease = self._store.lease(LeaseRevokeRequest.FromString(data).ID)
            if lease is None:
                raise EtcdError(LEASE_NOT_FOUND)
            return self._revoke(lease, progress, has_expired=False)
        if op == Op.LEASE_EXPIRE:
            term, lease_id, granted_index = msgpack.unpackb(data)[:3]
            lease = self._fenced(term, lease_id, granted_index, progress)
            if lease is None:
                return progress.revision
            return self._revoke(lease, progress, has_expired=True)
        term, checkpoints = msgpack.unpackb(data)[:2]
        for lease_id, granted_index, seconds in checkpoints:
            lease = self._fenced(term, lease_id, granted_index, progress)
            if lease is not None:
                self._checkpoint(lease, seconds)
        return progress.revision

    def _fenced(
        self, term: int, lease_id: int, granted_index: int, progress: Progress
    ) -> Lease | None:
        """Return the lease that a lessor's request refers to; None if the request is stale.

        The request is stale if `term` is not the term of the entry being applied, or if the lease
        no longer exists or was granted by an entry other than `granted_index`.
        """
        if term != progress.applied_term:
            return None
        lease = self._store.lease(lease_id)
        return lease if lease is not None and lease.granted_index == granted_index else None

    def _grant(self, request: LeaseGrantRequest, progress: Progress) -> Result:
        """Grant a lease. The proposer has already chosen the id and applied the minimum TTL."""
        if not request.ID:
            raise EtcdError(LEASE_NOT_FOUND)
        if request.TTL > TTL_MAX:
            raise EtcdError(LEASE_TTL_TOO_LARGE)
        if self._store.lease(request.ID) is not None:
            raise EtcdError(LEASE_EXIST)
        lease = Lease(request.ID, request.TTL, 0, progress.applied_index)
        self._store.save_lease(lease)
        self.facts.append((LeaseEvent.GRANTED, lease.id, lease.ttl, lease.granted_index))
        body = LeaseGrantResponse(ID=lease.id, TTL=lease.ttl).SerializeToString()
        return progress.revision, body

    def _revoke(self, lease: Lease, progress: Progress, *, has_expired: bool) -> Result:
        writer = self._writer
        writer.sync()
        count = self._store.count_lease_keys(lease.id)
        check_changes(count)
        writer.start(progress.revision)
        for key in self._store.lease_keys(lease.id) if count else ():
            writer.delete(key)
        writer.counts.deletes += count
        writer.counts.txns += count > 1
        progress.revision = writer.revision
        self._store.delete_lease(lease.id)
        self.facts.append((LeaseEvent.REVOKED, lease.id, 0, lease.granted_index))
        self._ended.append(
            EndedLease(
                lease.id, lease.granted_index, lease.ttl, has_expired, count, writer.revision
            )
        )
        return progress.revision

    def _checkpoint(self, lease: Lease, seconds: int) -> None:
        kept = Lease(lease.id, lease.ttl, seconds, lease.granted_index)
        self._store.save_lease(kept)
        self.facts.append((LeaseEvent.CHECKPOINTED, lease.id, seconds, lease.granted_index))
