"""The storage interface of the state machine, and the types that it stores.

Keys are stored in two tables. The *history* is append-only and has one row per change of a key. Its
primary key, the *row id*, combines the revision with the change's position within that revision.
Each row points to the previous row of the same key, so a read at an old revision follows these
links backwards. The *key table* points to the newest history row of each key.

The store is transactional. Between `begin` and `commit`, writes are visible only to the store's own
reads; `rollback` discards them.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from trouped.base.records import frozen
from trouped.kv.auth.state import FRESH
from trouped.kv.cluster import Member, Past
from trouped.raft.state import ConfState

if TYPE_CHECKING:
    from trouped.etcdpb.rpc_pb2 import Compare, RangeRequest
    from trouped.kv.v2.rows import Rows

SUB_BITS: Final = 24
SUB_MAX: Final = (1 << SUB_BITS) - 1
REVISION_MAX: Final = (1 << (63 - SUB_BITS)) - 1

type KV = tuple[bytes, bytes, int, int, int, int]
"""key, value, create revision, mod revision, version, lease: mvccpb.KeyValue as a tuple.

It stays the plain tuple that SQLite returns: named fields would cost a list about 0.4 µs per key,
half as much as fetching it. Unpack it, or use the following positions.
"""
KV_KEY: Final = 0
KV_VALUE: Final = 1
KV_CREATE: Final = 2
KV_MOD: Final = 3
KV_VERSION: Final = 4
KV_LEASE: Final = 5

type Latest = tuple[int, int, int, int]
"""A key's newest history row: (row id, create revision, version, lease).

Version 0 marks a tombstone.
"""
NO_ROW: Final[Latest] = (0, 0, 0, 0)


class HistoryRow(NamedTuple):
    """One change of a key. The fields are the columns of the history table, in order."""

    id: int
    key: bytes
    previous_id: int
    """The id of the key's preceding change, or 0 if there is none."""
    create_revision: int
    version: int
    """0 marks a tombstone, which has no create revision, lease or value."""
    lease: int
    value: bytes

    @property
    def revision(self) -> int:
        """The revision of the change."""
        return self.id >> SUB_BITS


class Row(NamedTuple):
    """A HistoryRow as backups and migrations carry it: without the link to the previous row."""

    id: int
    key: bytes
    create_revision: int
    version: int
    lease: int
    value: bytes

    @property
    def revision(self) -> int:
        """The revision of the change."""
        return self.id >> SUB_BITS


type Deferred = tuple[int, int]
"""Stands for a large response (response_size.py): (revision after the request, revision before it).

For a v2 request, the second number refers to its event (v2/deferred.py).
"""

type Result = int | tuple[int, bytes] | Deferred
"""A request's result, as it is sent to the gateway and stored for retries.

A positive integer is the revision of a response with an empty body. A tuple is (revision,
serialized response), or Deferred. A negative integer is an error: the negated `Status.number`.
"""

type KeptResults = list[tuple[int, Sequence[Result]]]
"""Stored results, in groups with consecutive request ids: (first id, results)."""


def row_id(revision: int, sub: int = 0) -> int:
    """Return the history row id of change `sub` in a revision. Ids sort by (revision, sub)."""
    return revision << SUB_BITS | sub


@dataclass(slots=True)
class Progress:
    """The state machine's position: last applied Raft entry, revision and compact revision.

    Every transaction saves these values. `hash` is a running CRC-32 of all rows ever written to the
    history table.
    """

    applied_index: int = 0
    applied_term: int = 0
    revision: int = 1
    compact_revision: int = -1
    hash: int = 0


@dataclass(slots=True)
class Session:
    """The state by which one gateway's retried requests are deduplicated (see session.py).

    `slot` is the number of the gateway within its member. `mark` is the low-water mark: all
    requests with lower ids have been answered. `highest` is the highest request id applied. Neither
    `mark` nor `highest` ever decreases, and a closed session is never reopened. `secret`
    is not part of the replicated state: only a backup's journal stores it.
    """

    id: int
    member_id: int
    slot: int
    mark: int = 0
    highest: int = 0
    closed: bool = False
    secret: str = field(default="", compare=False, repr=False)


@frozen
class Lease:
    """A lease as it is stored in the database. Both TTLs are in seconds.

    `remaining_ttl` is the time that the lease had left when the leader last checkpointed it, or 0
    if there is no checkpoint. `granted_index` is the index of the Raft entry that granted the
    lease; it distinguishes leases that reuse an id.
    """

    id: int
    ttl: int
    remaining_ttl: int
    granted_index: int


class Rehash(NamedTuple):
    """How far the rolling hash has been computed again (rehash.py)."""

    next_key: bytes = b""
    """Empty unless a rehash is in progress."""
    ended_index: int = 0


NO_REHASH: Final = Rehash()


@dataclass(slots=True)
class State:
    """The replicated metadata that the state machine keeps in memory as well as in the store.

    It includes the applied index and revision, the membership, the alarms and the deduplication
    sessions. Keys and leases are not included; they are read from the store when needed.
    """

    progress: Progress = field(default_factory=Progress)
    conf_state: ConfState = field(default_factory=ConfState)
    cluster_version: str | None = None
    members: dict[int, Member] = field(default_factory=dict)
    past: Past = field(default_factory=lambda: Past({}))
    alarms: set[tuple[int, int]] = field(default_factory=set)
    sessions: dict[int, Session] = field(default_factory=dict)
    release: int = 0
    """The feature level that a member has last published (kv.version.REPLICA_RELEASE)."""
    auth: int = FRESH
    """The auth revision and enabled flag, as AuthState.packed."""
    downgrade: str = ""
    """The target version of a cluster downgrade; "" if there is none."""
    migration: bytes = b""
    """The state of a live migration (kv.migration.state); empty if there never was one."""
    rehash: Rehash = NO_REHASH


class Reads(Protocol):
    """Reads of keys. A `revision` of 0 means the newest, and an `end` of None is unbounded."""

    def get(self, key: bytes, revision: int = 0) -> KV | None:
        """Return a key as it was at a revision, or None."""
        ...

    def newest(self, key: bytes) -> Latest:
        """Return a key's newest history row, or NO_ROW. This does not load the value."""
        ...

    def scan(
        self,
        key: bytes,
        end: bytes | None,
        revision: int = 0,
        limit: int = 0,
        *,
        values: bool = True,
        bytes_max: int = 0,
        purpose: RangeRequest | Compare | None = None,
    ) -> Sequence[KV]:
        """Return the keys in [key, end) in order, at most `limit` of them (0: all).

        Without `values`, the values may be left empty. With `bytes_max`, the result may end early,
        once it exceeds that size (pages.size_of). With a `purpose`, it may omit the pairs that this
        Range would not return or need for its `more` flag, or for which this compare holds.
        """
        ...

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        """Return how many keys there are in [key, end)."""
        ...


class AuthRows(Protocol):
    """Stores users, roles and tokens as named rows (kv.auth.state), within the transaction."""

    def auth_rows(self, prefix: str) -> Mapping[str, bytes]:
        """Return the stored users, roles or tokens whose row names start with `prefix`."""
        ...

    def iter_auth_rows(self, prefix: str) -> Iterable[tuple[str, bytes]]:
        """Like `auth_rows`, but in bounded memory. The caller may delete the rows meanwhile."""
        ...

    def save_auth(self, name: str, value: bytes) -> None:
        """Insert or replace the stored user, role or token with this name."""
        ...

    def delete_auth(self, name: str) -> None:
        """Delete the stored user, role or token with this name."""
        ...

    def save_auth_state(self, packed: int) -> None:
        """Save the auth revision and enabled flag (State.auth)."""
        ...


class Store(Reads, AuthRows, Protocol):
    """The transactional store that the state machine writes to. It has a single writer."""

    def load(self) -> State:
        """Return the committed state."""
        ...

    def begin(self) -> None:
        """Open a transaction."""
        ...

    def commit(self) -> None:
        """Commit the transaction, making it visible to readers atomically."""
        ...

    def rollback(self) -> None:
        """Discard the transaction."""
        ...

    def latest(self, keys: Collection[bytes]) -> dict[bytes, Latest]:
        """Return the newest history row of each key that has one, including tombstones."""
        ...

    def latest_in_range(self, key: bytes, end: bytes | None) -> tuple[dict[bytes, Latest], bool]:
        """Return the newest rows of the first existing keys of [key, end), in key order.

        The second result says whether more may follow.
        """
        ...

    def write(self, history: list[HistoryRow], latest: dict[bytes, Latest]) -> None:
        """Append rows to the history, and update the key table with `latest`.

        The row ids must ascend. `latest` describes the newest row of each changed key.
        """
        ...

    def discard_after(self, revision: int) -> None:
        """Undo the open transaction's `write` of all rows after a revision."""
        ...

    def save_progress(self, progress: Progress) -> None:
        """Save the applied index and term, the current and compact revisions, and the CRC."""
        ...

    def save_conf_state(self, conf_state: ConfState) -> None:
        """Save the Raft configuration."""
        ...

    def save_cluster_version(self, version: str) -> None:
        """Save the cluster version."""
        ...

    def save_downgrade(self, target: str) -> None:
        """Save the target version of a cluster downgrade; "" for none."""
        ...

    def save_release(self, release: int) -> None:
        """Save the feature level that a member has published."""
        ...

    def save_migration(self, state: bytes) -> None:
        """Save the state of a live migration (State.migration)."""
        ...

    def save_rehash(self, rehash: Rehash) -> None:
        """Save State.rehash."""
        ...

    def clear_keys(self) -> None:
        """Delete all keys and their history, to discard the partial copy of a source."""
        ...

    def add_blanks(self, revisions: Sequence[int]) -> None:
        """Record revisions that change no key. They matter only to HashKV and to backups."""
        ...

    def save_member(self, member: Member) -> None:
        """Add a member or change it."""
        ...

    def delete_member(self, member_id: int) -> None:
        """Remove a member."""
        ...

    def save_past(self, past: Past) -> None:
        """Save the membership history: removed members and recent change requests."""
        ...

    def save_alarms(self, alarms: Iterable[tuple[int, int]]) -> None:
        """Replace all raised alarms, (member id, type)."""
        ...

    def v2_rows(self, *, make: bool = False) -> Rows | None:
        """Return the v2 API's tables, or None if they do not exist.

        With `make`, missing tables are created in the open transaction.
        """
        ...

    def lease(self, lease_id: int) -> Lease | None:
        """Return a lease, or None."""
        ...

    def lease_keys(self, lease_id: int) -> Iterable[bytes]:
        """Yield the keys attached to a lease, in order. The caller may delete them meanwhile."""
        ...

    def count_lease_keys(self, lease_id: int) -> int:
        """Return how many keys are attached to a lease."""
        ...

    def lease_key(self, lease_id: int, key: bytes) -> bytes | None:
        """Return the lease's first key at or after `key`, or None."""
        ...

    def save_lease(self, lease: Lease) -> None:
        """Add a lease or change it."""
        ...

    def delete_lease(self, lease_id: int) -> None:
        """Remove a lease; its keys are not touched."""
        ...

    def save_session(self, session: Session) -> None:
        """Add or update a session. If it is closed, its stored results are deleted."""
        ...

    def delete_session(self, session_id: int) -> None:
        """Remove a session and its results."""
        ...

    def keep_results(self, session: Session, results: KeptResults) -> None:
        """Store the results of a session's requests, so that retries can be answered from them.

        The session must already have been saved, and its highest request id must not be below its
        low-water mark. This call also saves these two ids. The store may delete the results of an
        earlier call once all of their request ids are below the low-water mark.
        """
        ...

    def results(self, session_id: int, first_id: int, last_id: int) -> dict[int, Result]:
        """Return a session's stored results for request ids in [first_id, last_id].

        Results below the low-water mark may or may not be included.
        """
        ...
