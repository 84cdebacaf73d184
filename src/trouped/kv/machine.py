"""The replicated state machine: applies Raft entries to a store and returns their results.

All members must get the same result from an entry. The result therefore depends only on the entry
and the store, never on a clock, randomness or this member's configured limits. Checks that differ
between members (deadlines, quota and overload) are made before an entry is proposed. An unexpected
error is raised to the caller, which rolls back the transaction; an entry is never skipped.

Invariants:

- Entries arrive in order and exactly once: each entry's index is the applied index plus one.
- Some changes are buffered in memory until `flush` writes them into the store's transaction. After
  a rollback, the caller must call `reload` to discard the buffered changes too.
- The memory that an entry needs depends on its size, and not on the keys that it reads or changes.
  Ranges are read in pages (pages.py), and large responses are deferred (response_size.py).
- The revision grows by one for each request that changes a key, and not otherwise. While the
  cluster is a copy, only the source's revisions are applied (migration/).
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import msgpack

from trouped.etcdpb.rpc_pb2 import (
    AlarmRequest,
    AlarmType,
    CompactionRequest,
    DeleteRangeRequest,
    DowngradeResponse,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)
from trouped.kv import rehash
from trouped.kv.apply import apply_alarm, apply_compact, apply_delete_range, apply_put, takes_space
from trouped.kv.auth.management import AuthManager, AuthOp
from trouped.kv.auth.permissions import check_delete, check_lease, check_put, check_txn
from trouped.kv.auth.ranges import NOTHING
from trouped.kv.auth.state import UNASKED, USERS_AND_ROLES, AuthState
from trouped.kv.batch import KEY_OPS, Batch, Op, batch_fields, decode_batch
from trouped.kv.cluster import MemberChange, change_members, remember
from trouped.kv.counts import Counts
from trouped.kv.errors import (
    CORRUPT,
    MEMBER_NOT_FOUND,
    MIGRATING,
    NO_SPACE,
    RESPONSE_TOO_LARGE,
    EtcdError,
)
from trouped.kv.lease_ops import LEASE_OPS, Leases, is_reset
from trouped.kv.migration.apply import Migration
from trouped.kv.response_size import (
    BODY_BYTES_MAX,
    ENTRY_BYTES_MAX,
    SHORT_BODY_BYTES_MAX,
    SizeBudget,
)
from trouped.kv.session import CLOSED, Sessions
from trouped.kv.store import Result, Store
from trouped.kv.txn import apply_txn
from trouped.kv.version import REPLICA_RELEASE
from trouped.kv.writer import HistoryWriter

if TYPE_CHECKING:
    from trouped.kv.auth.ranges import Ranges
    from trouped.kv.auth.state import LeaseKey
    from trouped.kv.batch import Caller
    from trouped.kv.cluster import Member
    from trouped.kv.lease_ops import EndedLease, LeaseFact
    from trouped.kv.store import HistoryRow, Session
    from trouped.kv.v2.rows import Rows
    from trouped.kv.v2.tree import Tree
    from trouped.raft.state import ConfState

_ALARMED_OPS = KEY_OPS | LEASE_OPS | {Op.COMPACT}
_DATA_OPS = _ALARMED_OPS | {Op.AUTH, Op.V2}
_CHANGES_GUARDS = frozenset((Op.AUTH, Op.ALARM, Op.FOLLOW))
# An enum's members are slow to look up.
_OPEN_SESSION, _PUT, _TXN = Op.OPEN_SESSION, Op.PUT, Op.TXN
_TOKEN_OPS = (AuthOp.TOKEN_ADD, AuthOp.TOKENS_USED)
REQUEST_BYTES = 512
"""About the memory that a request takes until the next `flush`, beyond its data and response."""

type Outcome = tuple[int, int, Sequence[Result | None]]
"""What applying a Raft entry yields: (session id, id of the first request, each request's result).

A result of None marks a duplicate that was dropped because it had already been answered (its id is
below the session's low-water mark).
"""


class Machine:
    """The state machine. Applies committed Raft entries to a store, in order."""

    __slots__ = (
        "_auth",
        "_begins",
        "_leases",
        "_migration",
        "_refuses",
        "_report_progress",
        "_response_bytes",
        "_sessions",
        "_state",
        "_store",
        "_v2",
        "_writer",
        "counts",
        "has_deferred",
        "held_bytes",
        "progress",
    )

    def __init__(
        self,
        store: Store,
        begins: Callable[[bytes], None] = lambda ops: None,
        report_progress: Callable[[], None] = lambda: None,
        counts: Counts | None = None,
    ) -> None:
        """Load the state from `store`.

        `begins(ops)` is called with the opcodes of each batch before the batch is applied.
        `report_progress()` signals that the process is not stuck. It is called between the requests
        of a batch, except before a plain put, and before each key range that a request reads.
        """
        self._begins = begins
        self._report_progress = report_progress
        self.counts = counts or Counts()
        self._response_bytes = 0  # of the current entry
        self.has_deferred = False
        """Whether the last entry has deferred a response."""
        self._store = store
        self.reload()

    def reload(self) -> None:
        """Reload the state from the store, discarding uncommitted changes after a rollback."""
        self._state = self._store.load()
        self.progress = self._state.progress
        """The applied index, the revision and the like. Callers must not change it."""
        self.held_bytes = 0
        """The size of the requests and results since the last `flush`. The caller must limit it."""
        self._writer = HistoryWriter(
            self._store, self.progress.hash, self.counts, self._report_progress
        )
        self._leases = Leases(self._store, self._writer)
        self._sessions = Sessions(self._store, self._state.sessions)
        auth = AuthState(self._state.auth, self._store.auth_rows(USERS_AND_ROLES))
        self._auth = AuthManager(self._store, auth)
        self._migration = Migration(
            self._store, self._state, self._writer, self._leases, self._auth
        )
        self._v2: Tree | None = None
        self._open_v2(self._store.v2_rows())
        self._note_refusals()

    def _note_refusals(self) -> None:
        """Record whether an alarm or a migration makes the state machine refuse some changes."""
        self._refuses = bool(self._state.alarms) or self._migration.is_copy

    @property
    def applied_index(self) -> int:
        """Index of the last entry applied."""
        return self.progress.applied_index

    @property
    def applied_term(self) -> int:
        """Term of the last entry applied."""
        return self.progress.applied_term

    @property
    def auth(self) -> int:
        """The auth revision and the enabled flag in one integer (AuthState.packed)."""
        return self._auth.state.packed

    @property
    def revision(self) -> int:
        """Current revision; 1 in an empty store."""
        return self.progress.revision

    @property
    def compact_revision(self) -> int:
        """The revision below which history is compacted; -1 before the first compaction."""
        return self.progress.compact_revision

    @property
    def hash(self) -> int:
        """CRC-32 over every row ever written to the history, up to the last `flush`."""
        return self.progress.hash

    @property
    def is_rehashing(self) -> bool:
        """Whether `hash` covers only a part of the keys (rehash.py)."""
        return bool(self._state.rehash.next_key)

    @property
    def conf_state(self) -> ConfState:
        """Raft's configuration at the applied index."""
        return self._state.conf_state

    @property
    def members(self) -> dict[int, Member]:
        """Members by id."""
        return self._state.members

    @property
    def cluster_version(self) -> str | None:
        """The cluster version; None until it has been decided."""
        return self._state.cluster_version

    @property
    def v2(self) -> tuple[int, int]:
        """The v2 API's state as (index of the last change, time at which the next node expires).

        Both values are 0 if the v2 API has never been used. The time is 0 if no node has a TTL.
        """
        tree = self._v2
        return (tree.index, tree.next_expiry) if tree is not None else (0, 0)

    @property
    def v2_counts(self) -> list[int]:
        """The v2 API's statistics: successes per action, failures per action, then expired nodes.

        The actions are in the order of kv.v2.tree.COUNTED.
        """
        return self._v2.counts if self._v2 is not None else []

    def take_lease_facts(self) -> list[LeaseFact]:
        """Return and clear the lease grants, revocations and checkpoints since the last call.

        Send them to the lessor actor only after the database transaction has committed.
        """
        return self._leases.take_facts()

    def take_ended_leases(self) -> list[EndedLease]:
        """Return and clear the leases that have expired or been revoked since the last call."""
        return self._leases.take_ended()

    # --- entries ----------------------------------------------------------------------------------

    def apply(self, index: int, term: int, data: bytes) -> Outcome:
        """Apply one entry; empty data is a leader's no-op. Malformed data raises."""
        progress = self.progress
        assert index == progress.applied_index + 1, f"{index} after {progress.applied_index}"
        assert term >= progress.applied_term, f"term {term} after {progress.applied_term}"
        progress.applied_index = index
        progress.applied_term = term
        self._response_bytes, self.has_deferred = 0, False
        if not data:
            return 0, 0, []
        session_id, mark, first_id, ops, requests, callers = batch_fields(data)
        self.held_bytes += len(data) + REQUEST_BYTES * len(ops)
        self._begins(ops)
        session = self._sessions.open_sessions.get(session_id)
        if session is None or not ops or ops[0] == _OPEN_SESSION:
            return session_id, first_id, self._other_results(decode_batch(data))
        if mark > session.mark:
            session.mark = mark
        if first_id <= session.highest or first_id < session.mark:
            return session_id, first_id, self._retry_results(session, decode_batch(data))
        results = self._execute(ops, requests, callers)
        session.highest = first_id + len(ops) - 1
        self._sessions.unsaved[session_id].append((first_id, results))
        return session_id, first_id, results

    def apply_conf_change(
        self, index: int, term: int, conf_state: ConfState, change: MemberChange | None
    ) -> None:
        """Apply a Raft configuration change and update the list of members."""
        progress = self.progress
        assert index == progress.applied_index + 1, f"{index} after {progress.applied_index}"
        progress.applied_index = index
        progress.applied_term = term
        self._state.conf_state = conf_state
        self._store.save_conf_state(conf_state)
        if change is None:
            return
        state, member = self._state, change.member
        past = remember(state.past, state.members, change)
        if past != state.past:
            state.past = past
            self._store.save_past(past)
        now = change_members(state.members, change)
        if now is not None:
            self._store.save_member(now)
        elif change.kind == "remove":
            self._store.delete_member(member.id)
            self._sessions.close_member(member.id)

    def flush(self) -> list[HistoryRow]:
        """Write all buffered changes into the store's transaction, ready for the commit.

        Returns the history rows that were still buffered, which are usually all of the transaction.
        Raises RevisionOverflowError.
        """
        rows = self._writer.sync()
        self.held_bytes = 0
        self.progress.hash = self._writer.hash
        self._sessions.flush()
        if self._v2 is not None:
            self._v2.flush()
        self._store.save_progress(self.progress)
        return rows

    # --- sessions ---------------------------------------------------------------------------------

    def _other_results(self, batch: Batch) -> list[Result]:
        """Apply a batch that opens a session, only advances its mark, or has no open session."""
        if not batch.session:
            return self._execute(batch.ops, batch.requests, batch.callers)
        session = self._sessions.open_sessions.get(batch.session)
        if session is not None and not batch.ops and batch.mark > session.mark:
            session.mark = batch.mark
            self._sessions.save(session)
        return [self._open_session(batch, position) for position in range(len(batch.ops))]

    def _retry_results(self, session: Session, batch: Batch) -> list[Result | None]:
        """Answer the requests of a batch that have been applied before, and apply the others."""
        self._sessions.save(session)  # its mark may have advanced
        answers = self._sessions.seen(session, batch)
        for result in answers.values():
            if isinstance(result, tuple):
                _, response = result
                self._count_response(response)
        return [
            answers[batch.first_id + position]
            if batch.first_id + position in answers
            else self._result_late(session, batch, position)
            for position in range(len(batch.requests))
        ]

    def _result_late(self, session: Session, batch: Batch, position: int) -> Result:
        """Apply a request that arrived after requests with higher ids."""
        one = slice(position, position + 1)
        callers = batch.callers and batch.callers[one]
        results = self._execute(batch.ops[one], batch.requests[one], callers)
        request_id = batch.first_id + position
        session.highest = max(session.highest, request_id)
        self._sessions.unsaved[session.id].append((request_id, results))
        return results[0]

    def _open_session(self, batch: Batch, position: int) -> Result:
        if batch.ops[position] != Op.OPEN_SESSION:
            return CLOSED
        member_id, slot, *optional = msgpack.unpackb(batch.requests[position])
        secret = optional[0] if optional and isinstance(optional[0], str) else ""
        opened = self._sessions.open(batch.session, member_id, slot, secret)
        return self.progress.revision if opened else CLOSED

    # --- requests ---------------------------------------------------------------------------------

    def _execute(
        self, ops: bytes, requests: list[bytes], callers: list[Caller] | None
    ) -> list[Result]:
        """Apply the requests of a batch in order and return their results.

        Requests normally go through `_execute_one`. The two most common kinds are handled inline
        for speed: a plain Put (which never reaches `apply.apply_put`), and a v2 request that only
        replaces a small value. Neither is while an alarm or a migration could refuse it.
        """
        progress = self.progress
        results: list[Result] = []
        guards = self._writable_ranges(callers) if self._auth.state.enabled else None
        set_value = self._prefetch(ops, requests) if len(ops) > 1 else None
        for op, data in zip(ops, requests, strict=True):
            if op == _PUT and not self._refuses:
                request = PutRequest.FromString(data)
                if not (
                    request.lease or request.prev_kv or request.ignore_value or request.ignore_lease
                ) and (guards is None or guards(len(results)).holds(request.key)):
                    # A plain Put reads nothing and cannot fail.
                    revision = progress.revision = progress.revision + 1
                    self._writer.put_alone(revision, request.key, request.value)
                    results.append(revision)
                    continue
            elif set_value is not None and op == Op.V2 and (body := set_value(data)) is not None:
                self._count_response(body)
                if self._response_bytes >= ENTRY_BYTES_MAX:
                    set_value = None
                results.append((progress.revision, body))
                continue
            if results:
                self._report_progress()
            result = self._execute_one(op, data, callers[len(results)] if callers else UNASKED)
            if not isinstance(result, int):
                _, response = result
                self._count_response(response)
            results.append(result)
            if op in _CHANGES_GUARDS:
                guards, set_value = self._writable_ranges(callers), None
        return results

    def _count_response(self, body: bytes | int) -> None:
        if isinstance(body, int):
            self.has_deferred = True
        else:
            self._response_bytes += len(body)
            self.held_bytes += len(body)

    def _is_too_large(self, body: bytes) -> bool:
        """Whether the current entry has no room left for a response."""
        return self._response_bytes >= ENTRY_BYTES_MAX and len(body) > SHORT_BODY_BYTES_MAX

    def _prefetch(
        self, ops: bytes, requests: list[bytes]
    ) -> Callable[[bytes], bytes | None] | None:
        """Look up together the keys that a batch's txns compare, and its v2 nodes.

        Returns the v2 tree's `set_value` if the batch may use it.
        """
        if self._refuses:
            return None
        if ops.count(_TXN) > 1:
            txns = (TxnRequest.FromString(data) for data in _requests_of(_TXN, ops, requests))
            self._writer.prefetch([compare.key for txn in txns for compare in txn.compare])
        if self._v2 is None or ops.count(Op.V2) < 2:
            return None
        self._v2.prefetch(_requests_of(Op.V2, ops, requests))
        return None if self._auth.state.enabled else self._v2.set_value

    def _writable_ranges(self, callers: list[Caller] | None) -> Callable[[int], Ranges] | None:
        """Map a request's position to what its caller may write; None if auth is disabled."""
        auth = self._auth.state
        if not auth.enabled:
            return None
        if not callers:
            return lambda position: NOTHING
        if callers.count(callers[0]) == len(callers):
            ranges = auth.writable(callers[0])
            return lambda position: ranges
        # The ranges of all callers together may not fit into memory.
        return lambda position: auth.writable(callers[position])

    def _execute_one(self, op: int, data: bytes, caller: Caller) -> Result:
        try:
            if self._refuses:
                self._refuse(op, data)
            if op in KEY_OPS:
                return self._execute_key_op(op, data, caller)
            if op in LEASE_OPS:
                if self._auth.state.enabled:
                    self._check_lease_op(op, data, caller)
                return self._leases.execute(op, data, self.progress)
            if op == Op.AUTH:
                self._writer.sync()  # see _lease_key
                return self._auth.execute(data, caller, self.progress)
            if op == Op.V2:
                return self._execute_v2(data)
            return self._execute_cluster_op(op, data)
        except EtcdError as error:
            self.counts.refused += bytes((op,))
            return -error.status.number

    def _check_lease_op(self, op: int, data: bytes, caller: Caller) -> None:
        """Check permissions for a client's lease request. The lessor's requests are exempt."""
        auth = self._auth.state
        if op == Op.LEASE_GRANT:
            auth.check_known(caller)
        elif op == Op.LEASE_REVOKE:
            auth.check_known(caller)
            self._writer.sync()
            lease_id = LeaseRevokeRequest.FromString(data).ID
            check_lease(auth, caller, lease_id, self._lease_keys(caller))

    def _lease_keys(self, caller: Caller) -> LeaseKey:
        return partial(self._lease_key, caller)

    def _lease_key(self, caller: Caller, lease_id: int, key: bytes) -> bytes | None:
        """Return the lease's first key at or after `key`, for checking the caller's permissions.

        A caller may use a lease only if it may write all of the lease's keys. This lookup reads the
        store, which lacks the changes still buffered in the HistoryWriter. Flushing the buffer for
        every lookup would defeat the batching of puts, so it is flushed only in the two cases where
        a buffered change can alter the outcome of the permission check:

        - Another user has a buffered put that attaches a key to the lease. The caller's own
          buffered puts need no flush: the caller was allowed to write those keys, and still is,
          because the buffer is flushed before any change to permissions.
        - The lookup finds a key that the caller may not write. A buffered change may already have
          detached that key from the lease, so the lookup is repeated after a flush.
        """
        writer, store = self._writer, self._store
        if writer.attached.get(lease_id, set()) - {caller[0]}:
            writer.sync()
        found = store.lease_key(lease_id, key)
        if found and writer.values and not self._auth.state.writable(caller).holds(found):
            writer.sync()
            found = store.lease_key(lease_id, key)
        return found

    def _execute_key_op(self, op: int, data: bytes, caller: Caller) -> Result:
        writer, progress = self._writer, self.progress
        auth = self._auth.state
        writer.start(progress.revision, caller[0])
        has_room = self._response_bytes < ENTRY_BYTES_MAX
        budget = SizeBudget(BODY_BYTES_MAX if has_room else SHORT_BODY_BYTES_MAX)
        result: Result
        if op == _TXN:
            txn = TxnRequest.FromString(data)
            if auth.enabled:
                check_txn(auth, caller, txn, self._lease_keys(caller))
            result = apply_txn(writer, txn, progress.compact_revision, budget)
        elif op == _PUT:
            put = PutRequest.FromString(data)
            if auth.enabled:
                check_put(auth, caller, put, self._lease_keys(caller))
            result = apply_put(writer, put, budget)
        else:
            delete = DeleteRangeRequest.FromString(data)
            if auth.enabled:
                check_delete(auth, caller, delete)
            result = apply_delete_range(writer, delete, budget)
        progress.revision = writer.revision
        return result

    def _refuse(self, op: int, data: bytes) -> None:
        """Refuse changes in a copy or under CORRUPT, and those that add data under NOSPACE."""
        if self._migration.is_copy and _changes_data(op, data):
            raise EtcdError(MIGRATING)
        if op not in _ALARMED_OPS:
            return
        kinds = {kind for _, kind in self._state.alarms}
        if AlarmType.CORRUPT in kinds and not is_reset(op, data):  # renewals wait for resets
            raise EtcdError(CORRUPT)
        if AlarmType.NOSPACE in kinds and (
            op in (Op.PUT, Op.LEASE_GRANT)
            or (op == Op.TXN and takes_space(TxnRequest.FromString(data)))
        ):
            raise EtcdError(NO_SPACE)

    def _execute_cluster_op(self, op: int, data: bytes) -> Result:
        state, revision = self._state, self.progress.revision
        if op == Op.ALARM:
            body = apply_alarm(state.alarms, AlarmRequest.FromString(data))
            self._store.save_alarms(sorted(state.alarms))
            self._note_refusals()
            if self._is_too_large(body):
                raise EtcdError(RESPONSE_TOO_LARGE)
            return (revision, body) if body else revision
        if op == Op.COMPACT:  # the gateway has checked permissions; the compactor has no user
            return apply_compact(self.progress, CompactionRequest.FromString(data))
        if op == Op.FOLLOW:
            self._writer.sync()
            self._migration.execute(data)
            self._note_refusals()
            return self.progress.revision
        if op == Op.REHASH:
            writer = self._writer
            writer.sync()
            state.rehash, writer.hash = rehash.step(
                self._store, state.rehash, writer.hash, self.applied_index
            )
            self._store.save_rehash(state.rehash)
            return revision
        if op == Op.CLUSTER_VERSION:
            state.cluster_version = data.decode()
            self._store.save_cluster_version(state.cluster_version)
            return revision
        if op == Op.DOWNGRADE:
            state.downgrade = data.decode()
            self._store.save_downgrade(state.downgrade)
            major, minor, _ = (state.cluster_version or "0.0.0").split(".")
            response = DowngradeResponse(version=f"{major}.{minor}")
            return revision, response.SerializeToString()
        if op == Op.MEMBER_ATTRIBUTES:
            return self._publish(data)
        raise AssertionError(f"op {op} is unknown: a newer member proposed it")

    def _execute_v2(self, data: bytes) -> Result:
        """Apply a v2 request. All members apply it, even those that do not serve the v2 API."""
        if self._v2 is None:
            self._open_v2(self._store.v2_rows(make=True))
        assert self._v2 is not None
        body = self._v2.execute(data, guarded=self._auth.state.enabled)
        if self._is_too_large(body):  # each small request can return a large value
            from trouped.kv.v2.deferred import shorten

            return shorten(self.progress.revision, body)
        return (self.progress.revision, body) if body else self.progress.revision

    def _open_v2(self, rows: Rows | None) -> None:
        if rows is not None:
            from trouped.kv.v2.tree import Tree

            self._v2 = Tree(rows)

    def _publish(self, data: bytes) -> Result:
        """Record a member's attributes: its name, its client URLs and whether it is a replica."""
        member_id, name, client_urls, *more = msgpack.unpackb(data)
        known = self._state.members.get(member_id)
        if known is None:
            raise EtcdError(MEMBER_NOT_FOUND)
        if more and more[0] != self._state.release:
            self._set_release(more[0])
        is_replica = known.is_learner and any(more[1:2]) and more[0] >= REPLICA_RELEASE
        member = replace(known, name=name, client_urls=tuple(client_urls), is_replica=is_replica)
        self._state.members[member_id] = member
        self._store.save_member(member)
        return self.progress.revision

    def _set_release(self, release: int) -> None:
        """Record the members' common feature level.

        When the first member below REPLICA_RELEASE comes or the last one goes, all replicas become
        ordinary learners until they publish again. Such a member does not track the replicas, and
        this gives it the same list as the others once it is upgraded.
        """
        state = self._state
        if (release >= REPLICA_RELEASE) != (state.release >= REPLICA_RELEASE):
            for member in [one for one in state.members.values() if one.is_replica]:
                state.members[member.id] = learner = replace(member, is_replica=False)
                self._store.save_member(learner)
        state.release = release
        self._store.save_release(release)


def _changes_data(op: int, data: bytes) -> bool:
    """Whether a request changes keys, leases or users. Tokens are each cluster's own."""
    return op in _DATA_OPS and not (op == Op.AUTH and data[0] in _TOKEN_OPS)


def _requests_of(wanted: int, ops: bytes, requests: list[bytes]) -> list[bytes]:
    return [data for op, data in zip(ops, requests, strict=True) if op == wanted]
