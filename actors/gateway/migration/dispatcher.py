"""The dispatcher of a gateway whose cluster is a copy of a source.

Writes and keep-alives go to the source. A linearizable read first catches up with the source, and
then takes the usual path too, because this member may not have heard of a promotion yet. Once it
has, every request takes the usual path only.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from trouped.actors.gateway.dispatcher import LocalDispatcher
from trouped.actors.gateway.kv import own_requests
from trouped.actors.gateway.kv.own_requests import Outcome
from trouped.actors.gateway.kv.reads import Serve
from trouped.actors.gateway.kv.write_queue import Receiver
from trouped.actors.gateway.migration.provisional_users import ProvisionalUsers
from trouped.actors.gateway.migration.relay import Relay
from trouped.actors.gateway.resources import Resources
from trouped.actors.source.client import Source
from trouped.actors.source.connection import CALL_SECONDS, client_of
from trouped.actors.source.replica import Replica
from trouped.actors.source.users import SourceUsers
from trouped.api.auth.authenticator import Authenticator
from trouped.api.auth.tokens import TTL_SECONDS
from trouped.api.backend import Changed, LeaseAnswer, Waiter
from trouped.api.v3.lease import APPLIED, REMAINING, RENEW
from trouped.environment import env
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.kv.cluster import Kind, Member
from trouped.kv.errors import (
    MIGRATING,
    MIGRATION_ENDED,
    REQUEST_TOO_MANY_REQUESTS,
    TIMEOUT,
    EtcdError,
    Status,
)
from trouped.kv.migration.state import MigrationState, Phase, Step, Verb, encode_step, has_ended
from trouped.net.client.errors import CallError, UnreachableError
from trouped.net.containment import fail_request, guarded
from trouped.net.grpc.connection import Call
from trouped.net.grpc.rpcs import BY_OP, RPCS
from trouped.storage.read.reader import View

IN_FLIGHT_MAX: Final = 10_000
IN_FLIGHT_BYTES_MAX: Final = 64 << 20
POLL_SECONDS: Final = 1.0
RESERVE: Final = 0.25
"""The extra share of those limits for LOCAL_PATHS, so that an operator can always promote."""
FORWARDED: Final = {op: rpc.name for op, rpc in BY_OP.items() if rpc.concerns_data}
LOCAL_PATHS: Final = {rpc.path for rpc in RPCS.values() if not (rpc.concerns_data or rpc.forwarded)}
"""The methods that concern this cluster itself, and so must work without the source."""
PAUSE_SECONDS_MIN: Final = 0.5
CALLS_PER_SECOND: Final = 20
"""This rate is exceeded only to renew each token four times within this cluster's own TTL."""
CALLS_AT_ONCE: Final = 64
_SIMPLE_TOKEN: Final = re.compile(r"[A-Za-z]+\.[0-9]+")  # a JWT cannot be renewed


class MigrationDispatcher:
    """Implements api.backend.Dispatcher with the help of the source."""

    def __init__(self, resources: Resources, local: LocalDispatcher) -> None:
        config, status = resources.actor.context.config, resources.status
        self._actor = resources.actor
        self.local = local
        self.replica = Replica(local.reader, status.applier, ProvisionalUsers(local.guard).check)
        source = Source(client_of(config), self.replica, self.current_state)
        self.relay = Relay(
            config,
            source,
            SourceUsers(source, self.replica, self._send_step),
            self.replica,
            subscribe=self._subscribe,
        )
        self.watch_calls: set[Call] = set()
        """The watch streams, which must not stay open and silent if the migration breaks down."""
        self._timeout = config.request_timeout_seconds
        self._tasks: set[asyncio.Task[None]] = set()
        self._bytes = 0
        self._bytes_max = min(IN_FLIGHT_BYTES_MAX, resources.memory.capacity // 8)
        self._cut_off_watches()
        ttl_seconds = config.auth_token_ttl_seconds or TTL_SECONDS
        self._renewals = self._actor.loop.create_task(
            renew_source_tokens(local.guard, source, self.replica, ttl_seconds)
        )
        # An unexpected error is raised in this callback, and so crashes the actor.
        self._renewals.add_done_callback(lambda task: task.cancelled() or task.result())

    def _subscribe(self) -> None:
        self.local.reads.has_serializable_clients = True  # see watch/commit_subscription.py
        self._actor.schedule_flush()

    def _cut_off_watches(self) -> None:
        """Notice a promotion or a breakdown, periodically."""
        if status := self.relay.breakdown():
            for call in self.watch_calls:
                call.cut_off(status)
        if self.replica.is_promoted:
            self.watch_calls.clear()
        else:
            self.watch_calls = {call for call in self.watch_calls if not call.closed}
            self._actor.later(POLL_SECONDS, self._cut_off_watches)

    def start(self, answer: Waiter, work: Callable[[], Awaitable[None]], size: int = 0) -> None:
        """Run `work()` for a request of `size` bytes; fail `answer` on an error or a timeout."""
        share = 1 + RESERVE if getattr(answer, "path", b"") in LOCAL_PATHS else 1
        if len(self._tasks) >= share * IN_FLIGHT_MAX or self._bytes > share * self._bytes_max:
            answer.fail(REQUEST_TOO_MANY_REQUESTS)
            return

        async def run() -> None:
            try:
                async with asyncio.timeout(self._timeout):
                    await work()
            except TimeoutError:
                answer.fail(TIMEOUT)
            except Exception as error:  # noqa: BLE001
                fail_request(answer, error)
            self._bytes -= size
            self._actor.schedule_flush()

        self._bytes += size
        task = self._actor.loop.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # --- writes -----------------------------------------------------------------------------------

    def propose(self, op: int, request: bytes, answer: Receiver) -> None:
        """Forward a write to the source, unless it concerns only this cluster."""
        if self.replica.is_promoted:
            self.local.propose(op, request, answer)
        elif (held := self.local.catch_ups.held) is not None:
            held.append(guarded(answer, self.propose, op, request, answer))
        elif op in FORWARDED:
            self.start(answer, partial(self._forward, op, request, answer), len(request))
        elif op == Op.V2 or (op == Op.ALARM and _is_fence(request)):
            answer.fail(MIGRATING)
        else:
            self.local.propose(op, request, answer)

    def change_members(self, call: Waiter, kind: Kind, member: Member, done: Changed) -> None:
        """Refuse until the copy is complete. This covers v2 requests, which bypass the router."""
        try:
            self.relay.check_copied()
        except EtcdError as error:
            call.fail(error.status)
        else:
            self.local.change_members(call, kind, member, done)

    def _note_caller(self, call: Waiter) -> None:
        """Look up a call's token, so that it counts as used and the audit log knows its user."""
        guard = self.local.guard
        if self.replica.auth & 1 and not (guard.on and guard.known(call)):
            with self.local.reader.view() as view, suppress(EtcdError):  # the source decides
                guard.refresh(view)
                guard.caller(call, view)

    async def _forward(self, op: int, request: bytes, answer: Receiver) -> None:
        self._note_caller(answer)
        response = await self.relay.forward(FORWARDED[op], request, answer, is_write=True)
        if response is None:
            self.local.propose(op, request, answer)
            return
        if op == Op.COMPACT:
            revision = pb.CompactionRequest.FromString(request).revision
            await self.take_step(Verb.COMPACT, revision)
        user, _ = (self.local.guard.on and self.local.guard.known(answer)) or ("", 0)
        client = getattr(answer, "peer", ""), user, False
        revision, body = response
        self.local.proposals.writes.add(op, request, client, revision, 0, env.monotonic())
        self.local.deliver(answer, revision, body)

    def _send_step(self, step: Step) -> None:
        self.local.propose(Op.FOLLOW, encode_step(step), Outcome())  # only a hint, so it may fail

    async def take_step(self, verb: Verb, *arguments: object) -> None:
        """Propose a step of the migration, and wait until it is applied. Raises EtcdError."""
        await own_requests.write(self.local, Op.FOLLOW, encode_step(Step(verb, arguments)))

    def ask_lessor[T](self, kind: int, lease: int, answer: LeaseAnswer[T], token: T) -> None:
        """Forward a keep-alive to the source."""
        if self.replica.is_promoted or kind == REMAINING:
            self.local.ask_lessor(kind, lease, answer, token)
        elif kind == APPLIED:  # the source has revoked the lease, and answers its renewals
            answer.responded(token, 0)
        else:
            self.start(_Refusal(answer, token), partial(self._renew, lease, answer, token))

    async def _renew[T](self, lease: int, stream: LeaseAnswer[T], token: T) -> None:
        request = pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()
        response = await self.relay.forward(
            "Lease/LeaseKeepAlive", request, stream.call, is_write=False
        )
        if response is None or await self.has_taken_over():
            self.local.ask_lessor(RENEW, lease, stream, token)
        else:
            stream.responded(token, pb.LeaseKeepAliveResponse.FromString(response[1]).TTL)
            stream.settle()

    async def has_taken_over(self) -> bool:
        """Return whether the cluster is promoted, linearizably. Raises EtcdError.

        A fenced source still answers questions about leases, but its answers no longer count.
        """
        return (await self.current_state()).phase == Phase.PROMOTED

    async def current_state(self) -> MigrationState:
        """Read the migration's state linearizably. Raises EtcdError."""
        index = await own_requests.read(self.local, lambda view: view.applied_index)
        return self.replica.refresh(at_least=index)

    # --- reads ------------------------------------------------------------------------------------

    def read[W: Waiter](self, call: W, serve: Serve[W], *, serializable: bool) -> None:
        """Queue a read. A linearizable one first catches up with the source."""
        if self.replica.is_promoted or getattr(call, "path", b"") in LOCAL_PATHS:
            self.local.read(call, serve, serializable=serializable)
        elif not serializable:
            self._read_after_source(self.local.read, call, serve)
        elif status := self.relay.refusal():
            call.fail(status)
        elif has_ended(self.replica.state):
            self.local.read(call, partial(self._serve_root, serve), serializable=True)
        else:
            self.local.read(call, serve, serializable=True)

    def _serve_root[W: Waiter](self, serve: Serve[W], view: View, call: W) -> None:
        """Serve only the root role, because revoked permissions are no longer copied."""
        guard = self.local.guard
        if guard.on and not guard.state.is_root(guard.caller(call, view)[0]):
            raise EtcdError(MIGRATION_ENDED)
        serve(view, call)

    def probe[W: Waiter](self, call: W, serve: Serve[W], *, serializable: bool) -> None:
        """Queue a health check's read. Only a linearizable one depends on the source."""
        if self.replica.is_promoted or serializable:
            self.local.probe(call, serve, serializable=serializable)
        else:
            self._read_after_source(self.local.probe, call, serve)

    def _read_after_source[W: Waiter](
        self, read: Callable[..., None], call: W, serve: Serve[W]
    ) -> None:
        async def work() -> None:
            await self.relay.catch_up()
            read(call, serve, serializable=False)

        self.start(call, work, getattr(call, "request_size", 0))

    def catch_up(self, done: Callable[[Status | None], None]) -> bool:
        """Let a watch that starts "now" begin after the client's own writes to the source."""
        if self.replica.is_promoted:
            return self.local.catch_up(done)
        waiter = self.local.catch_ups.begin(done)
        self.probe(waiter, lambda view, _: waiter.end(), serializable=False)
        return True


def _is_fence(request: bytes) -> bool:
    """Whether another cluster may be trying to fence this one, which would not stop its writes."""
    alarm = pb.AlarmRequest.FromString(request)
    return alarm.action == pb.AlarmRequest.ACTIVATE and alarm.alarm == pb.AlarmType.CORRUPT


class _Refusal:
    """Passes the failure of one keep-alive on to its stream."""

    closed = False

    def __init__[T](self, stream: LeaseAnswer[T], token: T) -> None:
        self.fail = partial(stream.refused, token)


async def renew_source_tokens(
    guard: Authenticator, source: Source, replica: Replica, ttl_seconds: float
) -> None:
    """Use each token in the source after it was used here, until the cluster is promoted.

    A simple token expires unless it is used, and the source does not see reads that the copy
    serves. The source's TTL is unknown, so tokens are renewed as often as a modest rate of calls
    allows.
    """
    since = guard.now
    while not replica.is_promoted:
        began = guard.now
        tokens = [one for one in guard.source_tokens(since) if _SIMPLE_TOKEN.fullmatch(one)]
        for first in range(0, len(tokens), CALLS_AT_ONCE):
            calls = (_renew(source, one) for one in tokens[first : first + CALLS_AT_ONCE])
            if not all(await asyncio.gather(*calls)):
                break  # the mirror reports the outage, and the next round repeats these tokens
        else:
            since = began
        pause = min(len(tokens) / CALLS_PER_SECOND, ttl_seconds / 4)
        await asyncio.sleep(max(PAUSE_SECONDS_MIN, pause))


async def _renew(source: Source, token: str) -> bool:
    """Return whether the source was reached. A client learns of a refusal at its next write."""
    try:
        async with asyncio.timeout(CALL_SECONDS):
            await source.use_token(token)
    except (CallError, TimeoutError) as error:
        return not isinstance(error, UnreachableError)
    return True
