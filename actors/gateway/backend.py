"""What the services of the API ask of the gateway they run in (api.backend.Backend).

A request that writes goes into the log with those of its turn, one that reads waits for a view that
is fresh enough, and what is refused is refused before it costs anything.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from trouped.actors.gateway.admin.backups import Backups
from trouped.actors.gateway.admin.defrag_calls import Defragments
from trouped.actors.gateway.admin.leader_transfer import Transfers
from trouped.actors.gateway.admin.member_changes import MemberChanges
from trouped.actors.gateway.kv.lease_calls import LeaseCalls
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.gateway.kv.quota import SpaceQuota
from trouped.actors.gateway.kv.reads import Reads
from trouped.actors.gateway.kv.scans import Scans
from trouped.actors.messages import (
    LeaseAsk,
    Propose,
    ReadIndex,
)
from trouped.actors.runtime.loop_actor import LoopActor
from trouped.actors.shared.layout import Timing
from trouped.actors.shared.lease_clocks import read_expiries
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.api.auth.authenticator import Authenticator
from trouped.api.backend import Changed, Found, Serve
from trouped.api.header import HeaderWriter
from trouped.api.v3.kv import ROOMLESS_BYTES, refused
from trouped.etcdpb.rpc_pb2 import RangeRequest, TxnRequest
from trouped.kv.auth.permissions import check_range, check_txn
from trouped.kv.batch import Caller, Op
from trouped.kv.cluster import Kind, Member
from trouped.kv.errors import (
    AUTH_OLD_REVISION,
    NO_SPACE,
    REQUEST_TOO_MANY_REQUESTS,
    Code,
    EtcdError,
    Status,
)
from trouped.kv.quota import TAKES_SPACE
from trouped.net.containment import fail_request, guarded
from trouped.net.grpc.connection import Call
from trouped.storage.read.reader import Reader

UNREAD_BYTES_MAX: Final = 256 << 20
"""What a client may leave unread and still be sent results of more than ROOMLESS_BYTES."""
ASKED_BY_USERS: Final = frozenset(
    (Op.PUT, Op.DELETE_RANGE, Op.TXN, Op.LEASE_GRANT, Op.LEASE_REVOKE, Op.AUTH)
)
"""What the state machine asks for who asks."""
UNREAD: Final = "trouped: request carried out, its response dropped: too much before it is unread"


class BackendActor(LoopActor):
    """Implements api.backend.Backend. Its subclass, the gateway, makes what is declared here."""

    header: HeaderWriter
    guard: Authenticator
    _status: SharedMemberStatus
    _proposals: Proposals
    _reads: Reads
    _scans: Scans
    _quota: SpaceQuota
    _lease_calls: LeaseCalls
    _member_changes: MemberChanges
    _transfers: Transfers
    _backups: Backups
    _hash_took: Timing
    _state_hash_took: Timing
    _defragments: Defragments
    _reader: Reader
    _physical: list[tuple[int, Call, Callable[[], None]]]
    _no_space: bool
    _overloaded: bool
    _log_stands: bool

    def propose(self, op: int, request: bytes, answer: Any) -> None:
        """Queue a request for the log, unless the member has too much before it or no space."""
        if op in TAKES_SPACE:
            if self._no_space:
                answer.fail(NO_SPACE)
                return
            if self._quota.refuses(op, request, answer):
                self.schedule_flush()
                return
        if self._proposals.refuses(op, overloaded=self._overloaded):
            answer.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        if self.guard.on and op in ASKED_BY_USERS and self.guard.known(answer) is None:
            self._look_up(op, request, answer, lambda caller: None)
            return
        self._proposals.add(op, request, answer)
        self.schedule_flush()

    def soon(self, callback: Callable[[], None]) -> None:
        """Call back after this turn."""
        self.loop.call_soon(callback)

    def _propose_again(self, op: int, request: bytes, answer: Any) -> None:
        """Have a request carried out that was refused since users have changed meanwhile.

        A signed token names the state it was given in, and is good for no other.
        """

        def check(caller: Caller) -> None:
            if caller[1] not in (0, self.guard.state.revision):
                raise EtcdError(AUTH_OLD_REVISION)

        self._look_up(op, request, answer, check)

    def _look_up(
        self, op: int, request: bytes, answer: Any, check: Callable[[Caller], None]
    ) -> None:
        """Queue a request for the log once it is known who asks, as of what the log has come to."""

        def serve(view: Any, answer: Any) -> None:
            if self.guard.on:
                check(self.guard.caller(answer, view))
            self.loop.call_soon(guarded(answer, self.propose, op, request, answer))

        self._reads.add(answer, serve, serializable=False)
        self.schedule_flush()

    def propose_if(self, check: Callable[[Any], None], op: int, request: bytes, call: Call) -> None:
        """Look at a fresh view, then queue a request for the log."""

        def serve(view: Any, call: Call) -> None:
            check(view)
            # Deferred, since it may need a view itself.
            self.loop.call_soon(guarded(call, self.propose, op, request, call))

        self.read(call, serve, serializable=False)

    def read(
        self, call: Call, serve: Serve, *, serializable: bool, found: Found | None = None
    ) -> None:
        """Queue a read for the end of the turn; the only voter's own view is fresh enough.

        Unless its log stands still: then it is no better off than who has lost the others.
        """
        fresh = serializable or (self._status.is_sole_voter and not self._log_stands)
        self._reads.add(call, serve, serializable=fresh, found=found)
        self.schedule_flush()

    def _probe(self, call: Any, serve: Serve, *, serializable: bool) -> None:
        """Queue a read that tells of this member's health: a linearizable one asks for an index."""
        self._reads.add(call, serve, serializable=serializable)
        self.schedule_flush()

    def scan(self, call: Call, request: RangeRequest, *, serializable: bool, stream: bool) -> None:
        """Start a big range once a fresh enough view is there."""

        def serve(view: Any, call: Call) -> None:
            guard = self.guard
            if guard.on:
                check_range(guard.state, guard.caller(call, view), request)
            self._scans.start_range(call, request, view, stream=stream)

        self.read(call, serve, serializable=serializable)

    def scan_txn(self, call: Call, request: TxnRequest, *, serializable: bool) -> None:
        """Start a read-only txn over ranges once a fresh enough view is there."""

        def serve(view: Any, call: Call) -> None:
            guard = self.guard
            if guard.on:
                check_txn(guard.state, guard.caller(call, view), request, view.lease_key)
            self._scans.start_txn(call, request, view)

        self.read(call, serve, serializable=serializable)

    def hash_kv(
        self, call: Call, revision: int, finished: Callable[[int, int, int, int], None]
    ) -> None:
        """Hash in slices, from a view of this member's own: hashes tell how members differ."""
        began = time.monotonic()

        def hashed(*found: int) -> None:
            self._hash_took.observe(time.monotonic() - began)
            finished(*found)

        def serve(view: Any, call: Call) -> None:
            self._scans.start_hash(call, revision, view, hashed)

        self.read(call, serve, serializable=True)

    def snapshot(self, call: Call) -> None:
        """Have a backup made by another process, from a view of this member's own."""

        def serve(view: Any, call: Call) -> None:
            self._backups.start(call, view.cluster_version() or "")

        self.read(call, serve, serializable=True)

    def hash_state(self, call: Call, finished: Callable[[int, int], None]) -> None:
        """Hash in slices all that members must agree about."""
        began = time.monotonic()

        def hashed(revision: int, digest: int, *_: int) -> None:
            self._state_hash_took.observe(time.monotonic() - began)
            finished(revision, digest)

        def serve(view: Any, call: Call) -> None:
            self._scans.start_state_hash(call, view.applied_index, hashed)

        self.read(call, serve, serializable=True)

    def defragment(self, call: Call) -> None:
        """Have free space given back to the file system; the call is answered when it is."""
        self._defragments.begin(call)

    def when_pruned(self, revision: int, call: Call, done: Callable[[], None]) -> None:
        """Call `done` when the pruning has passed a revision, unless the call is over."""
        self._physical.append((revision, call, done))

    def lease_expiries(self) -> Mapping[int, int]:
        """Return when leases expire, as the lessor keeps it while this member leads."""
        if not self._status.is_leader:
            return {}
        return read_expiries(self.context.run_dir / "leases", self._status.term)

    def ask_lessor(self, kind: int, lease: int, answer: Any, token: Any = None) -> None:
        """Queue a question to the lessor for the end of the turn."""
        self._lease_calls.ask(kind, lease, answer, token)
        self.schedule_flush()

    def move_leader(self, call: Call, target: int) -> None:
        """Hand leadership to a voter; the call is answered when it leads."""
        self._transfers.begin(call, target, time.monotonic())

    def change_members(self, call: Call, kind: Kind, member: Member, done: Changed) -> None:
        """Have a change of the members made."""
        self._member_changes.begin(call, kind, member, done)

    def status(self) -> SharedMemberStatus:
        """Return this member's words."""
        return self._status

    def fresh_status(self) -> SharedMemberStatus:
        """Return them; who has just defragmented this member sees its new size."""
        if self._defragments.have_ended():
            self._status.refresh(self._reader)
        return self._status

    def _deliver(self, answer: Any, revision: int, body: bytes) -> None:
        try:
            if not isinstance(answer, Call):
                answer.answered(revision, body)
            elif len(body) > ROOMLESS_BYTES and answer.unread_bytes > UNREAD_BYTES_MAX:
                answer.finish(Code.RESOURCE_EXHAUSTED, UNREAD)
            else:
                answer.reply(self.header(revision) + body)
        except Exception as error:  # noqa: BLE001
            fail_request(answer, error)

    def _refuse(self, answer: Any, status: Status) -> None:
        try:
            if isinstance(answer, Call):
                refused(self, answer, status)
            else:
                answer.fail(status)
        except Exception as error:  # noqa: BLE001
            fail_request(answer, error)

    def _send_propose(self, message: Propose) -> bool:
        return self.send("raft-node", message, message.count)

    def _send_lessor(self, message: LeaseAsk) -> bool:
        return self.links.is_open("lessor") and self.send("lessor", message, len(message.ids))

    def _ask_index(self, read_id: int) -> None:
        self.send("raft-node", ReadIndex(self.name, read_id, self._reads.operations()), 0)
