"""Queues a gateway's requests for this member's own cluster.

Writes are queued, and all writes of one event-loop iteration are proposed to the Raft log as one
batch. Reads are queued until they can be served from a *view* (an SQLite read transaction) that is
recent enough for the requested consistency. Overload and quota checks run before a request is
queued, so a refused request costs almost nothing.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from trouped.actors.gateway.admin.auth_size import AuthSizeLimit
from trouped.actors.gateway.admin.leader_transfer import Transfers
from trouped.actors.gateway.admin.member_changes import MemberChanges
from trouped.actors.gateway.kv.catch_up import CATCH_UP_SECONDS, CatchUp, CatchUps
from trouped.actors.gateway.kv.lazy_follower import LazyFollower
from trouped.actors.gateway.kv.lease_calls import LeaseCalls, lease_clock
from trouped.actors.gateway.kv.own_requests import Outcome
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.gateway.kv.quota import SpaceQuota, in_flight_room
from trouped.actors.gateway.kv.reads import Reads, Serve
from trouped.actors.gateway.kv.recent_renewals import RecentRenewals
from trouped.actors.gateway.kv.write_queue import Receiver
from trouped.actors.gateway.resources import Resources
from trouped.actors.messages import LeaseAsk, Propose, ReadIndex
from trouped.api.backend import Changed, LeaseAnswer, Waiter
from trouped.api.header import HeaderWriter
from trouped.api.v3.lease import min_ttl_seconds
from trouped.environment import env
from trouped.kv.batch import Caller, Op
from trouped.kv.cluster import Kind, Member
from trouped.kv.errors import (
    AUTH_OLD_REVISION,
    CORRUPT,
    NO_SPACE,
    REQUEST_TOO_MANY_REQUESTS,
    TIMEOUT,
    EtcdError,
    Status,
)
from trouped.kv.quota import TAKES_SPACE, cost
from trouped.kv.store import Deferred
from trouped.net.containment import fail_request, guarded
from trouped.net.grpc.connection import Call
from trouped.net.grpc.rpcs import BY_OP, Access
from trouped.policy.egress import Action
from trouped.storage.read.reader import Reader, View
from trouped.transport.peers.frame import MembershipStatus

UNAPPLIED_MAX: Final = 5000
"""New writes are refused while more committed entries than this are waiting to be applied."""
NEEDS_CALLER: Final = {Op.AUTH} | {
    op for op, rpc in BY_OP.items() if rpc.access in (Access.USER, Access.KEYS)
}
"""The operations for which the state machine needs to know the authenticated user."""
DROPPED: Final = (
    "trouped: request was applied, but its response was dropped "
    "because too many responses are waiting for the copy to catch up with the source"
)
_AUTH, _LEASE_GRANT = Op.AUTH, Op.LEASE_GRANT  # an enum's members are slow to look up


class LocalDispatcher:
    """Implements api.backend.Dispatcher, and owns the queues in which requests wait."""

    def __init__(
        self,
        resources: Resources,
        reader: Reader,
        schedule_reads: Callable[[], None],
        deliver_deferred: Callable[[int, bytes, Receiver, Deferred], None],
        renewals: RecentRenewals,
    ) -> None:
        actor, status, timeouts = resources.actor, resources.status, resources.timeouts
        config = actor.context.config
        timeout = config.request_timeout_seconds
        self._actor = actor
        self._loop = actor.loop
        self._status = status
        self._timeouts = timeouts
        self._gate = resources.gate
        self._memory = resources.memory
        self.catch_ups = CatchUps(actor.later)
        self.reader = reader
        self.guard = resources.guard
        self.header = HeaderWriter(status.cluster_id, status.member_id)
        self.proposals = Proposals(
            resources.session_id,
            self._send_propose,
            self.deliver,
            deliver_deferred=deliver_deferred,
            timeout=timeout,
            timed_out=timeouts.of_proposal,
            refuse=self._refuse,
            callers=self.guard.callers,
            again=self._propose_again,
            is_removed=self.is_removed,
            applier_work_ns=lambda: status.applier.work_ns,
            clock=env.monotonic,
        )
        self.reads = Reads(
            reader,
            self._send_read_index,
            timeout,
            timeouts.of_read,
            started=env.monotonic(),
            on_view=self.guard.refresh,
            gate=self._gate,
            schedule=schedule_reads,
            clock=env.monotonic,
        )
        self.lazy_follower = LazyFollower(
            self.reads,
            actor.later,
            self._read_then_end,
            self._can_end_lag,
        )
        self.quota = SpaceQuota(
            status.quota_bytes,
            reader,
            self.propose,
            member_id=status.member_id,
            is_replica=lambda: status.is_replica,
            room=partial(in_flight_room, actor.context.data_dir / "member", self.proposals),
        )
        self._auth_size = AuthSizeLimit(reader, lambda: resources.memory.capacity)
        self.lease_calls = LeaseCalls(
            actor.name,
            self._send_lessor,
            partial(self.read, serializable=False),
            actor.later,
            lambda: status.leader != 0,
            timeout=timeout,
            is_cut_off=timeouts.is_cut_off,
            clock=lease_clock,
            granted_ttl=self._granted_ttl,
            when_current=self._read_leases_sum,
            min_ttl=min_ttl_seconds(config.heartbeat_interval_ms, config.election_timeout_ms),
            recent=renewals,
        )
        self.member_changes = self._make_member_changes(timeout)
        self.transfers = Transfers(
            status, partial(actor.send, "raft-node"), self.header, actor.log, timeout
        )
        self._no_space = False
        self._overloaded = False
        self._log_stalled = False
        with reader.view() as view:
            self.guard.refresh(view)

    def _make_member_changes(self, timeout: float) -> MemberChanges:
        config = self._actor.context.config
        return MemberChanges(
            self.reader,
            self._read_as_root,
            partial(self._actor.send, "raft-node"),
            self._status,
            self._timeouts.of_proposal,
            timeout=timeout,
            strict=config.strict_reconfig_check,
            learners_max=config.max_learners,
        )

    def _read_as_root(self, call: Waiter, serve: Serve[Waiter]) -> None:
        """Queue a linearizable read for which the caller needs the root role at that moment."""

        def checked(view: View, call: Waiter) -> None:
            self.guard.check_root(call, view)
            serve(view, call)

        self.read(call, checked, serializable=False)

    def check_member(self) -> None:
        """Poll the member's status for what a new request only tests as a flag. Call it each tick.

        Writes are refused while the disk is full or too many committed entries are unapplied. A
        flag may be a tick old, so it is confirmed before a refusal. While writes to the Raft log
        have stalled, `read` uses ReadIndex even if this member is the only voter.
        """
        self._no_space = self._status.no_space
        self._overloaded = self._is_overloaded()
        self._log_stalled = self._status.is_log_stalled(env.monotonic_ns())

    def _is_overloaded(self) -> bool:
        return self._status.committed_index - self._status.applied_index > UNAPPLIED_MAX

    def is_removed(self) -> bool:
        """Whether a peer or the database reports that this member has been removed."""
        if self._status.transport.standing == MembershipStatus.REMOVED:
            return True
        with self.reader.view() as view:
            return self._status.member_id in view.past().removed

    def propose(self, op: int, request: bytes, answer: Receiver) -> None:
        """Queue a write for the Raft log, unless the member is overloaded or out of space."""
        if (held := self.catch_ups.held) is not None:
            held.append(guarded(answer, self.propose, op, request, answer))
            return
        if self._gate.is_contested and self._gate.action(answer) is Action.REFUSE:
            answer.fail(CORRUPT)
            return
        if op in TAKES_SPACE:
            if self._no_space and self._status.no_space and cost(op, request):
                answer.fail(NO_SPACE)
                return
            if self.quota.refuses(op, request, answer):
                self._actor.schedule_flush()
                return
        overloaded = self._overloaded and self._is_overloaded()
        if overloaded and not self.proposals.queue.make_room(op, answer):
            answer.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        if self.guard.on and op in NEEDS_CALLER and self.guard.known(answer) is None:
            self._authenticate_and_propose(op, request, answer, lambda caller: None)
            return
        if op == _LEASE_GRANT and not self._memory.may_grant_lease():
            answer.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        if op == _AUTH and self._auth_size.refuses(request, answer):
            return
        self.proposals.add(op, request, answer)
        self._actor.schedule_flush()

    def _propose_again(self, op: int, request: bytes, answer: Receiver) -> None:
        """Retry a request that was refused because users or roles changed while it was in flight.

        The retry fails if the caller has a signed token (JWT) from before the change, because that
        token is valid only for the auth revision at which it was issued.
        """

        def check(caller: Caller) -> None:
            if caller[1] not in (0, self.guard.state.revision):
                raise EtcdError(AUTH_OLD_REVISION)

        self._authenticate_and_propose(op, request, answer, check)

    def _authenticate_and_propose(
        self, op: int, request: bytes, answer: Receiver, check: Callable[[Caller], None]
    ) -> None:
        """Identify the caller with a linearizable read, then queue the write."""

        def serve(view: View, answer: Receiver) -> None:
            if self.guard.on:
                check(self.guard.caller(answer, view))
            self._loop.call_soon(guarded(answer, self.propose, op, request, answer))

        self.reads.add(answer, serve, serializable=False)
        self._actor.schedule_flush()

    def read[W: Waiter](self, call: W, serve: Serve[W], *, serializable: bool) -> None:
        """Queue a read for the end of this event-loop iteration.

        The sole voter of a cluster skips ReadIndex, because its own database is always current. It
        does not skip it while its Raft log is stalled: it then behaves like a member that has lost
        its quorum.
        """
        if self._gate.is_contested and self._gate.action(call) is Action.REFUSE:
            call.fail(CORRUPT)  # without waiting for a quorum
            return
        reads = self.reads
        if serializable:
            reads.has_serializable_clients = True
            if reads.may_lag and self.lazy_follower.end_lag(
                partial(reads.add, call, serve, serializable=True)
            ):
                return
        fresh = serializable or (self._status.is_sole_voter and not self._log_stalled)
        reads.add(call, serve, serializable=fresh)
        self._actor.schedule_flush()

    def catch_up(self, done: Callable[[Status | None], None]) -> bool:
        """Implement `Dispatcher.catch_up`."""
        if self._status.is_sole_voter:
            return False
        self._read_then_end(self.catch_ups.begin(done))
        return True

    def _can_end_lag(self) -> bool:
        """Whether the member may be behind, and a linearizable read may succeed soon.

        A leader lags only by what it has committed.
        """
        status = self._status
        if status.is_sole_voter or not status.leader:
            return False
        if status.is_leader and status.applied_index >= status.committed_index:
            return False
        return not self.reads.is_stalled(env.monotonic(), CATCH_UP_SECONDS)

    def _read_then_end(self, waiter: CatchUp) -> None:
        self.probe(waiter, lambda view, _: waiter.end(), serializable=False)

    def probe[W: Waiter](self, call: W, serve: Serve[W], *, serializable: bool) -> None:
        """Queue a health-check read. A linearizable one uses ReadIndex even on a sole voter."""
        self.reads.add(call, serve, serializable=serializable)
        self._actor.schedule_flush()

    def ask_lessor[T](self, kind: int, lease: int, answer: LeaseAnswer[T], token: T) -> None:
        """Queue a keep-alive or TTL request for the lessor."""
        self.lease_calls.ask(kind, lease, answer, token)
        if self.lease_calls.queued:
            self._actor.schedule_flush()

    def _read_leases_sum(self, done: Callable[[int | None], None]) -> None:
        self.read(Outcome(), lambda view, _: done(view.leases_sum()), serializable=False)

    def _granted_ttl(self, lease_id: int) -> int:
        lease = self.reader.lease(lease_id)
        return lease.ttl if lease else 0

    def change_members(self, call: Waiter, kind: Kind, member: Member, done: Changed) -> None:
        """Start a membership change. `done` is called when it has been applied."""
        self.member_changes.begin(call, kind, member, done)

    def deliver(self, answer: Receiver, revision: int, body: bytes) -> None:
        """Pass on a write's result."""
        if self._gate.is_contested and self.withholds(answer, self.deliver, revision, body):
            return
        try:
            if not isinstance(answer, Call):
                answer.answered(revision, body)
            else:
                answer.reply(self.header(revision) + body)
        except Exception as error:  # noqa: BLE001
            fail_request(answer, error)

    def withholds(self, answer: Receiver, deliver: Callable[..., None], *result: object) -> bool:
        """Return whether a result must wait for a verdict before `deliver(answer, *result)`.

        The write may have taken effect, so a client that gets no result gets a timeout.
        """

        def resume() -> None:
            if not answer.closed:
                deliver(answer, *result)

        return self._gate.stops(answer, resume, TIMEOUT)

    def _refuse(self, answer: Receiver, status: Status) -> None:
        may_be_wrong = self._gate.is_contested and status != CORRUPT
        if may_be_wrong and self.withholds(answer, self._refuse, status):
            return
        try:
            answer.fail(status)
        except Exception as error:  # noqa: BLE001
            fail_request(answer, error)

    def _send_propose(self, message: Propose) -> bool:
        is_sent = self._actor.send("raft-node", message, message.count)
        self._no_space = self._status.no_space  # a tick's worth of writes could use up the ballast
        return is_sent

    def _send_lessor(self, message: LeaseAsk) -> bool:
        actor = self._actor
        return actor.links.is_open("lessor") and actor.send("lessor", message, len(message.ids))

    def _send_read_index(self, read_id: int) -> None:
        self._actor.send(
            "raft-node", ReadIndex(self._actor.name, read_id, self.reads.operations()), 0
        )
