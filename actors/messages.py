"""The messages that the actors of a member exchange.

A message that asks for an action has an imperative name (`Apply`). A message that reports an event
is named with a participle (`Applied`). Each docstring starts with the main route,
`sender -> receiver`; contracts.py has all routes.

Messages on hot paths are columnar: one message covers many requests and has one list per field,
instead of one object per request. Raft's own messages travel as opaque bytes in PeerMessages.
"""

from dataclasses import field
from enum import IntEnum
from typing import Any

from trouped.base.records import frozen


@frozen
class Propose:
    """gateway -> raft-node: append one entry that holds a batch of `count` requests.

    `batch` is encoded by kv.batch and becomes Entry.data without being decoded. `session` and
    `first_id` identify the batch. `operations` is a bit mask of the kinds of request in the batch
    (kv.operations), which the flight recorder stores.
    """

    session: int
    first_id: int
    count: int
    batch: bytes
    operations: int = 0


@frozen
class ProposeChange:
    """gateway -> raft-node: append a membership change, if Raft allows one now.

    `kind` is its EntryType. There is no reply: the sender reads the outcome from the database. The
    transport sends this message too, for --manage-members.
    """

    kind: int
    data: bytes


@frozen
class ReadIndex:
    """gateway -> raft-node: confirm leadership for the reads of one event-loop iteration.

    `id` increases with each ReadIndex that a gateway sends. `operations` is a bit mask of the kinds
    of read (kv.operations), which the flight recorder stores. The mask may omit some of the reads.
    """

    gateway: str
    id: int
    operations: int = 0


@frozen
class ReadStates:
    """raft-node -> gateway: leadership is confirmed for every ReadIndex up to and including `id`.

    The gateway may serve those reads once the database has applied `index`.
    """

    id: int
    index: int


@frozen
class Apply:
    """raft-node -> applier: apply these entries, which start at `first_index`.

    The entries are committed, and durable in this member's Raft log. A message without entries
    only lets the applier notice that an earlier one was lost.

    `committed`, the raft node's commit index, is for display.
    """

    committed: int
    first_index: int
    terms: list[int]
    types: list[int]
    datas: list[bytes]


@frozen
class Applied:
    """applier -> gateway: the database has applied all entries up to `index`.

    `batches` holds [session, first_id, results] for each applied batch that the receiving gateway
    proposed. A result is a revision, [revision, body], or a negative error number from kv.errors.
    The message also prompts the gateway to serve the reads and watchers that wait for new entries.

    `rows` holds all history rows that the commit wrote (kv.store.HistoryRow), or none. They spare a
    gateway with watchers a read of the database. `auth` is the auth state after the commit
    (AuthState.packed), and is needed only with rows.

    `before` holds the store's revision before each of `batches`, which tells the gateway whether
    the batch's first request has written.
    """

    index: int
    revision: int
    batches: list[list[Any]]
    rows: list[Any] = field(default_factory=list)
    auth: int = 0
    before: list[int] = field(default_factory=list)


@frozen
class AppliedTo:
    """applier -> raft-node: entries up to `index` are applied, so more may be sent."""

    index: int


@frozen
class Committed:
    """applier -> snapshotter: the SQLite WAL has grown to `log_bytes` at `applied_index`.

    The snapshotter uses the size to decide when to checkpoint the WAL. `at_once` asks for a
    checkpoint now, even if the WAL is small, because the applier is waiting for one.
    """

    applied_index: int
    log_bytes: int
    at_once: bool = False


@frozen
class Checkpointed:
    """snapshotter -> applier: a passive checkpoint left `bytes_left` of the SQLite WAL uncopied."""

    bytes_left: int


@frozen
class Durable:
    """snapshotter -> raft-node: the database file is synced up to `applied_index` in `term`."""

    applied_index: int
    term: int


@frozen
class RetireSegment:
    """snapshotter -> raft-node: stop relying on a damaged segment of the Raft log."""

    number: int
    durable_index: int


@frozen
class CompactionScheduled:
    """applier -> compactor: history up to `revision` is compacted, and may be deleted from disk.

    It has already been deleted up to the revision `pruned_to`.
    """

    revision: int
    pruned_to: int


@frozen
class Prune:
    """compactor -> applier: delete at most `rows` rows of compacted history from the database.

    The applier does this between two batches of Raft entries. It deletes only up to `revision`,
    even if a later revision has been compacted, because watchers may still need the newer history.
    """

    rows: int
    revision: int


@frozen
class Pruned:
    """applier -> compactor: one Prune is done; `finished` means that nothing is left to prune."""

    revision: int
    rows: int
    keys: int
    finished: bool


@frozen
class Vacuum:
    """compactor -> applier: run one defragmentation step, between two batches of Raft entries.

    A step moves some database pages into free pages. With `shorten`, it is the final step, which
    truncates the file.
    """

    shorten: bool


class Vacuuming(IntEnum):
    """The outcome of one defragmentation step, or of a whole defragmentation."""

    GOES_ON = 0
    DONE = 1
    NO_SPACE = 2
    DISK_FAILED = 3
    WAITS = 4  # waiting for a checkpoint of the SQLite WAL


@frozen
class Vacuumed:
    """applier -> compactor: one Vacuum is done; `outcome` is a Vacuuming value."""

    outcome: int


@frozen
class Grant:
    """raft-node -> lessor, compactor: a leader lease for `term`, valid until `deadline_ns`.

    Until the deadline, the receiver may do work that only the Raft leader may do, such as expiring
    client leases or proposing compactions. The deadline is a CLOCK_BOOTTIME value, and 0 means that
    this member is not the leader. `first_index` is the index of the term's first entry. Before it
    starts that work, the receiver must have seen the state as of `first_index`, which includes
    everything that earlier leaders committed.
    """

    term: int
    first_index: int
    deadline_ns: int


@frozen
class PeerMessages:
    """raft-node, snapshotter, lessor, compactor -> transport: send `payloads[i]` to `to[i]`.

    `lanes[i]` is the payload's lane, or class of traffic (transport.peers.lanes). The lane selects
    the receiving actor on the peer, and keeps the payload from queueing behind other classes of
    traffic.
    """

    to: list[int]
    lanes: list[int]
    payloads: list[bytes]


@frozen
class PeerReceived:
    """transport -> raft-node, snapshotter, lessor, compactor: payloads that arrived from peers.

    Each actor is sent only the lanes (classes of traffic) that it handles. `senders[i]` is the
    member whose connection delivered `payloads[i]`.
    """

    senders: list[int]
    lanes: list[int]
    payloads: list[bytes]


@frozen
class PeerLinks:
    """transport -> raft-node: connections to other members have failed.

    `unreachable` lists the members for which messages were dropped. `lost` lists the members that
    closed their connection, as happens when their process dies.
    """

    unreachable: list[int]
    lost: list[int]


@frozen
class PeerPlaces:
    """transport -> raft-node: the addresses at which the peers' raft nodes can be dialled.

    The raft node opens no new connection to a peer that is missing from `members`.
    """

    members: list[int]
    hosts: list[str]
    addresses: list[str]
    ports: list[int]
    are_secure: list[bool]


@frozen
class PeersChanged:
    """raft-node -> transport: the Raft log entry at `index` changes the cluster's membership.

    The transport rereads the member list from the database until that entry has been applied.
    """

    index: int


@frozen
class TransferLeader:
    """gateway -> raft-node: transfer leadership to the member `to`.

    There is no reply: the gateway reads the current leader from shared memory.
    """

    to: int


@frozen
class SendSnapshot:
    """raft-node -> snapshotter: member `to` needs a snapshot; `payload` is Raft's MsgSnap.

    The snapshotter fills in the index, term and ConfState of the file that it actually sends.
    """

    to: int
    payload: bytes


@frozen
class SnapshotStatus:
    """snapshotter -> raft-node: the transfer of the snapshot at `index` to `to` has ended."""

    to: int
    index: int
    ok: bool


@frozen
class SnapshotReceived:
    """snapshotter -> raft-node: a received snapshot is complete, verified and synced to disk.

    `payload` is Raft's MsgSnap with the file's index, term and ConfState. The file is in the
    database directory and is named `snapshot_name(term, index)`.
    """

    payload: bytes


@frozen
class InstallSnapshot:
    """raft-node -> applier: replace the database with the snapshot at `index` and `term`.

    The snapshot's file is on disk, and the Raft log has already recorded the snapshot.
    """

    index: int
    term: int


@frozen
class LeaderIs:
    """raft-node -> gateway: the leader has changed (0 means none); resend pending requests."""

    leader: int
    term: int


class LeaseKind(IntEnum):
    """The kind of a gateway's request to the lessor."""

    RENEW = 1
    REMAINING = 2
    APPLIED = 3
    """Names a Raft index in place of a lease. The answer is 0 once the leader has applied it."""


@frozen
class LeaseFacts:
    """applier -> lessor: the changes to leases that entries up to `index` have made, in order.

    The lists are parallel, with one element per change. `events` are kv.lease_ops.LeaseEvent
    values. A lease is identified by its ID (`leases`) together with the index of the Raft entry
    that granted it (`granted_indexes`).
    """

    index: int
    events: bytes
    leases: list[int]
    seconds: list[int]
    granted_indexes: list[int]


@frozen
class LeaseAsk:
    """gateway -> lessor: renew leases, or get their remaining TTLs.

    One message holds the requests of one event-loop iteration, as parallel lists. `ids` identify
    the requests, and `kinds` has one LeaseKind byte for each.
    """

    gateway: str
    ids: list[int]
    leases: list[int]
    kinds: bytes


@frozen
class LeaseTold:
    """lessor -> gateway: the answers to LeaseAsk requests.

    `seconds[i]` is the TTL for request `ids[i]`, or one of the negative codes UNKNOWN and AGAIN
    that policy.lease_expiry defines.
    """

    ids: list[int]
    seconds: list[int]


@frozen
class Noise:
    """any -> any neighbour: filler that `troupectl fault flood` sends to load an actor."""

    padding: bytes
