"""The interface between the client API's services and the gateway actor that runs them.

A service uses `Backend` to propose writes and to queue reads, `View` to read the database in one
transaction, and `MemberStatus` for the member's Raft state and database size.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from trouped.api.auth.authenticator import Authenticator
from trouped.api.header import HeaderWriter
from trouped.etcdpb.rpc_pb2 import RangeRequest, TxnRequest
from trouped.kv.cluster import Kind, Member, Past
from trouped.kv.errors import Status
from trouped.kv.store import Lease
from trouped.net.grpc.connection import Call

if TYPE_CHECKING:
    from trouped.kv.v2.rows import TreeView


class View(Protocol):
    """A read transaction: all of its methods and attributes reflect the same database state."""

    applied_index: int
    auth: int | None
    revision: int
    compact_revision: int

    def range(self, request: RangeRequest) -> bytes:
        """Return a serialised RangeResponse without its header. Raises EtcdError."""

    def txn(self, request: TxnRequest) -> bytes | None:
        """Return a read-only txn's serialised TxnResponse, without header. Raises EtcdError.

        Returns None if the response is so large that it needs `Backend.scan_txn`.
        """

    def members(self) -> list[Member]:
        """Return the members of the cluster, ordered by ID."""

    def past(self) -> Past:
        """Return the record of past membership changes, such as the IDs of removed members."""

    def cluster_version(self) -> str | None:
        """Return the cluster version, or None if it has not been decided yet."""

    def downgrade(self) -> str:
        """Return the target version of the downgrade in progress, or "" if there is none."""

    def auth_rows(self, prefix: str) -> Mapping[str, bytes]:
        """Return the stored users, roles or tokens whose record names start with `prefix`."""

    def v2(self) -> TreeView:
        """Return a reader for the v2 API's key tree."""

    def alarms(self) -> list[tuple[int, int]]:
        """Return (member ID, alarm type) for every active alarm."""

    def lease(self, lease_id: int) -> Lease | None:
        """Return the lease with this ID, or None if it does not exist."""

    def lease_keys(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to a lease, in key order."""

    def lease_key(self, lease_id: int, key: bytes) -> bytes | None:
        """Return the first key at or after `key` that is attached to a lease, or None."""

    def leased_keys(self) -> list[bytes]:
        """Return all keys that are attached to leases."""

    def lease_ids(self) -> list[int]:
        """Return the IDs of all leases, in the order in which they were granted."""


class Waiter(Protocol):
    """A request that waits in a queue: a client's Call, or an object that stands in for one."""

    @property
    def closed(self) -> bool:
        """Whether the outcome is no longer wanted."""

    def fail(self, status: Status, /) -> None:
        """Receive the error with which the request failed."""


class Answer(Waiter, Protocol):
    """The receiver of a proposal's result, unless that goes straight to a client's Call."""

    def answered(self, revision: int, body: bytes) -> None:
        """Receive the store's revision, and the encoded response without its header."""


class LeaseAnswer[T](Protocol):
    """The receiver of the lessor's responses for a call. A `token` identifies each request."""

    @property
    def call(self) -> Call:
        """The client's call. Once it is closed, the responses are no longer wanted."""

    def responded(self, token: T, seconds: int) -> None:
        """Receive the lease's remaining seconds, or -1 if there is no such lease."""

    def refused(self, token: T, status: Status) -> None:
        """Receive the error with which the request failed."""

    def settle(self) -> None:
        """Called after each batch of responses, so that the receiver can send them together."""


Changed = Callable[[Sequence[Member], Member], None]


class Dispatcher[V](Protocol):
    """The operations whose route depends on which cluster is in charge of the data.

    That is the member's own cluster, except during a live migration. `V` is the type of a view.
    """

    def propose(self, op: int, request: bytes, answer: Call | Answer) -> None:
        """Propose a request to the Raft log, and pass the result to `answer`."""

    def read[W: Waiter](
        self, call: W, serve: Callable[[V, W], None], *, serializable: bool
    ) -> None:
        """Queue a read, and call `serve(view, call)` with a read transaction when it may run.

        A serializable read uses the local database as it is. A linearizable read first waits until
        the database is known to be up to date. If `serve` raises EtcdError, the call fails with
        that error.
        """

    def probe[W: Waiter](
        self, call: W, serve: Callable[[V, W], None], *, serializable: bool
    ) -> None:
        """Queue a read that serves no client's data. It never skips or adds a ReadIndex."""

    def catch_up(self, done: Callable[[Status | None], None]) -> bool:
        """Call `done` once this member has applied every write that any member has acknowledged.

        This is a linearizable read, and `done` gets its error if it fails. Returns False, and never
        calls `done`, if there is nothing to wait for.
        """

    def ask_lessor[T](self, kind: int, lease: int, answer: LeaseAnswer[T], token: T) -> None:
        """Ask the leader's lessor about a lease. `kind` is an actors.messages.LeaseKind."""

    def change_members(self, call: Waiter, kind: Kind, member: Member, done: Changed) -> None:
        """Propose a membership change, then call `done(members, member)` to answer the call."""


class Backend(Dispatcher[View], Protocol):
    """The operations that the gateway actor provides to the API services."""

    header: HeaderWriter
    guard: Authenticator

    def in_turn(self, step: Callable[[], None]) -> None:
        """Run a step of bulk work soon, in turn with the others."""

    def soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` after the current event-loop iteration.

        Read views cannot be nested, so code that runs inside a view uses `soon` to open another
        view.
        """

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run `callback` after `seconds`."""

    def propose_if(
        self, check: Callable[[View], None], op: int, request: bytes, call: Call
    ) -> None:
        """Propose a request if `check(view)` raises no EtcdError on an up-to-date read view."""

    def end_lag(self, done: Callable[[], None]) -> bool:
        """Like `catch_up`, but only if the member has been delaying entries for lack of clients.

        It waits only briefly, and never fails. A serializable `read` does this by itself.
        """

    def scan(self, call: Call, request: RangeRequest, *, serializable: bool, stream: bool) -> None:
        """Serve a large range read incrementally, over several event-loop iterations."""

    def if_reads_fit(self, call: Call, request: TxnRequest, write: Callable[[], None]) -> None:
        """Call `write`, or fail the call if the member lacks the memory for what the txn reads."""

    def scan_txn(self, call: Call, request: TxnRequest, *, serializable: bool) -> None:
        """Serve a large read-only txn incrementally, over several event-loop iterations."""

    def hash_kv(
        self, call: Call, revision: int, finished: Callable[[int, int, int, int], None]
    ) -> None:
        """Hash the MVCC history up to `revision`.

        Calls `finished(revision, hash, compact_revision, hash_revision)` with the result.
        """

    def snapshot(self, call: Call, *, allows_stale: bool) -> None:
        """Stream a backup as SnapshotResponses. It is linearizable unless `allows_stale`."""

    def hash_state(self, call: Call, finished: Callable[[int, int], None]) -> None:
        """Hash all replicated state, then call `finished(revision, hash)`."""

    def defragment(self, call: Call) -> None:
        """Return the database's free space to the file system, then answer the call."""

    def when_pruned(self, revision: int, call: Call, done: Callable[[], None]) -> None:
        """Call `done` once history up to `revision` is deleted from disk, if `call` is open."""

    def lease_expiries(self) -> Mapping[int, int]:
        """Return each lease's expiry time in nanoseconds, by lease ID; empty on a non-leader."""

    def move_leader(self, call: Call, target: int) -> None:
        """Transfer leadership to the voter `target`; answer the call once it is the leader."""

    def status(self) -> MemberStatus:
        """Return this member's local status, without contacting another actor or member."""

    def fresh_status(self) -> MemberStatus:
        """Return `status()` with the current database size. Do not call it inside a read view."""


class MemberStatus(Protocol):
    """The local member's status, read from shared memory."""

    @property
    def member_id(self) -> int:
        """The local member's ID."""

    @property
    def leader(self) -> int:
        """The leader's ID, or 0 if there is no leader."""

    @property
    def term(self) -> int:
        """The current Raft term."""

    @property
    def committed_index(self) -> int:
        """The Raft commit index."""

    @property
    def applied_index(self) -> int:
        """The applied index. It is only a hint: a read view has the exact value."""

    @property
    def revision(self) -> int:
        """The store's revision. It is only a hint: a read view has the exact value."""

    @property
    def auth_enabled(self) -> bool:
        """Whether authentication is enabled. It is only a hint: a view has the exact value."""

    @property
    def db_bytes(self) -> int:
        """The size of the database, in bytes."""

    @property
    def db_in_use_bytes(self) -> int:
        """The number of bytes in the database that hold data."""

    @property
    def quota_bytes(self) -> int:
        """The database's space quota, in bytes."""

    @property
    def no_space(self) -> bool:
        """Whether the disk is full."""

    @property
    def is_learner(self) -> bool:
        """Whether the member is a learner, which a read replica is too."""

    @property
    def is_replica(self) -> bool:
        """Whether the member is a read replica: a learner that serves clients like a follower."""

    @property
    def is_ordinary_learner(self) -> bool:
        """Whether the member is a learner but no read replica, and so refuses most requests."""

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader."""
