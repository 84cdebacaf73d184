"""The client of a source cluster. It sends nothing on a connection that it has not verified.

It makes two kinds of calls. `request` and `open` use the migration's own credentials. `forward`
never does: it carries a client's token, or none.

Only the cluster id can be verified if the source has compacted all the revisions of the copy, or
refuses the migration's credentials. That is enough for calls that pass `needs_history=False`. They
keep logins and users working, so that an operator can find out what is wrong.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from math import inf
from typing import Any, Final

from google.protobuf.message import Message

from trouped.actors.source.connection import (
    CALL_SECONDS,
    DIAL_SECONDS,
    PROXIED,
    DivergedError,
    SourceError,
    ask,
    probe,
)
from trouped.actors.source.replica import Replica
from trouped.actors.source.verification import (
    check_cluster,
    check_history,
    check_identity,
    cluster_id_of,
)
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import Code, EtcdError
from trouped.kv.migration.state import OVERTAKEN, Phase, has_ended
from trouped.net.client.calls import BUFFER_BYTES, NEEDS_LEADER, Responses, parse, unary
from trouped.net.client.client import Client
from trouped.net.client.config import Endpoint
from trouped.net.client.errors import CallError, UnreachableError
from trouped.net.client.session import Session
from trouped.policy.migration.fences import alarmed
from trouped.policy.migration.identity import Position, Trust

REFUSAL_SECONDS: Final = 0.2
"""The pause before a server that has failed its verification is asked again."""
SAME_MEMBER_TRIES: Final = 64
HASH_SECONDS: Final = 300.0


def _now() -> float:
    return asyncio.get_running_loop().time()


class Source:
    """One process's client of the source. Every coroutine raises CallError."""

    def __init__(
        self,
        client: Client,
        replica: Replica,
        catch_up: Callable[[], Awaitable[Any]] | None = None,
    ) -> None:
        """`catch_up()` brings `replica` up to date with its own cluster, unless it always is."""
        self._client = client  # only for its sessions: its own calls would skip the verification
        self._replica = replica
        self._catch_up = catch_up
        self._session: Session | None = None
        self._trust = Trust()
        self._doubt = ""  # why the history could not be verified
        self._was_copying = True
        self._verifying: asyncio.Task[Session | CallError] | None = None
        self._refused_until = -inf
        self.verifications = 0
        """How often the source's history has been verified."""
        self.epoch = 0
        """How often that has happened on a new connection or in a new Raft term."""
        self._epoch_began: tuple[Session, int] | None = None
        self.revision = 0
        """The source's revision at the last linearizable read."""

    # --- verification -----------------------------------------------------------------------------

    async def verified(self, *, needs_history: bool = True) -> Session:
        """Return a session with the source. Raises UnreachableError."""
        if has_ended(state := self._replica.refresh()):
            raise UnreachableError(state.problem)
        if self._was_copying and state.phase != Phase.COPYING:  # any cluster has passed until now
            self._trust.revoke()
        session = await self._dial()
        if session is not self._session or not self._trust.holds(_now()):
            session = await self._verification()
        if needs_history and self._doubt:
            raise UnreachableError(self._doubt)
        return session

    async def _verification(self) -> Session:
        """Share one verification among all callers. It outlives those that give up."""
        if self._verifying is None or (self._verifying.done() and _now() >= self._refused_until):
            self._verifying = asyncio.create_task(self._verify_any())
        outcome = await asyncio.shield(self._verifying)
        if isinstance(outcome, CallError):
            kind = DivergedError if isinstance(outcome, DivergedError) else UnreachableError
            raise kind(outcome.text, outcome.code)
        return outcome

    async def _verify_any(self) -> Session | CallError:
        """Verify a connection. After a failure it is closed, so that the next address is tried."""
        self._trust.revoke()
        failure: CallError = SourceError("--follow is not set")
        addresses = len(self._client.upstream.endpoints)
        for _ in range(addresses):
            try:
                session = await self._dial()
                await self._await_own_cluster()
            except UnreachableError as error:
                return error
            self._session = session
            try:
                return await self._verify(session)
            except CallError as error:
                failure = error
            if addresses > 1 or failure.code == Code.UNAVAILABLE:
                await self._client.upstream.give_up(session.connection)
            if isinstance(failure, DivergedError):
                break
        self._refused_until = _now() + REFUSAL_SECONDS
        return failure

    async def _await_own_cluster(self) -> None:
        """A member that is behind would compare revisions that a restored source still has."""
        if self._catch_up is not None:
            try:
                await self._catch_up()
            except EtcdError as error:
                raise UnreachableError(error.status.text, error.status.code) from None

    async def _verify(self, session: Session) -> Session:
        state = self._replica.refresh()
        try:
            async with asyncio.timeout(CALL_SECONDS):
                await check_identity(session, state)
                term, self._doubt = await check_history(session, self._replica)
        except TimeoutError:
            text = f"the source did not answer within {CALL_SECONDS:g} s"
            raise SourceError(text, Code.UNAVAILABLE) from None
        self._trust.grant(term, _now())
        self._was_copying = state.phase == Phase.COPYING
        if not self._doubt:
            self.verifications += 1
            self.epoch += (session, term) != self._epoch_began
            self._epoch_began = session, term
        return session

    async def _dial(self) -> Session:
        try:
            return await self._client.session()
        except UnreachableError as error:
            raise UnreachableError(f"the source is unreachable: {error}", error.code) from None

    async def check_addresses(self) -> None:
        """Raise SourceError if the addresses that answer belong to more than one cluster."""
        endpoints = sorted(self._client.upstream.endpoints)
        if len(endpoints) == 1:
            return
        ids = await asyncio.gather(*map(self._cluster_id_at, endpoints))
        found = {one: at.address for at, one in zip(endpoints, ids, strict=True) if one}
        if len(found) > 1:
            listed = ", ".join(f"{address} is cluster {one:x}" for one, address in found.items())
            raise SourceError(f"--follow must name members of one cluster, but {listed}")

    async def _cluster_id_at(self, endpoint: Endpoint) -> int:
        """Return 0 if the member does not answer."""
        try:
            _, connection = await self._client.upstream.dialer.dial([endpoint])
            with closing(connection):
                async with asyncio.timeout(DIAL_SECONDS):
                    return await cluster_id_of(Session(connection, self._client.config))
        except CallError, TimeoutError:
            return 0

    @property
    def has_compacted_ours(self) -> bool:
        """Whether the last verification found all the revisions of the copy compacted."""
        return self._doubt.startswith(OVERTAKEN)

    def distrust(self) -> None:
        """Verify the source again before the next call."""
        self._trust.revoke()

    async def _checked[M: Message](self, call: Awaitable[M], *, is_linearizable: bool = False) -> M:
        """Await a call that has not been sent yet, and check the header of its response."""
        sent_at, state, floor = _now(), self._replica.state, self._replica.revision
        try:
            response = await call
            header: pb.ResponseHeader = response.header  # type: ignore[attr-defined]
            check_cluster(state, header.cluster_id or state.source_id)  # a proxy may omit it
            if is_linearizable and header.revision < floor and state.phase != Phase.COPYING:
                text = f"the source answered at revision {header.revision}, after {floor}"
                raise SourceError(text, Code.UNAVAILABLE)
        except CallError as error:
            if error.code == Code.UNAVAILABLE:
                self._trust.revoke()
            raise
        if is_linearizable:
            self.revision = header.revision
        if not self._doubt:  # otherwise the trust must run out, for another try
            self._trust.answered(header.raft_term, sent_at)
        return response

    async def confirm(self, stream: Responses) -> None:
        """Raise SourceError unless what has arrived on a stream is known to be from the source.

        A stream outlives its credentials. Once those are refused, users can no longer be copied, so
        new keys would be served with old permissions, or with none.
        """
        if (await self.verified(needs_history=False)).connection is not stream.connection:
            raise SourceError("the connection to the source has changed", Code.UNAVAILABLE)
        if self._doubt and not self.has_compacted_ours:
            raise SourceError(self._doubt)

    async def answers(self, seconds: float) -> bool:
        """Return whether a server that may be the source is running, whatever its history."""
        try:
            connection = (await self._dial()).connection
        except UnreachableError:
            return False
        try:
            async with asyncio.timeout(seconds):
                await check_identity(Session(connection, self._client.config), self._replica.state)
        except (CallError, TimeoutError) as error:
            if isinstance(error, TimeoutError) or error.code == Code.UNAVAILABLE:
                connection.close()
                return False
        return True

    # --- with a client's credentials --------------------------------------------------------------

    async def forward(
        self, session: Session, method: str, data: bytes, token: str = ""
    ) -> pb.CompactionResponse:
        """Send a client's request on a session that `verified` has just returned.

        The session's own token is not sent. The response's type has no field but the header, and
        keeps the others as unknown fields.
        """
        headers = (PROXIED, (b"token", token.encode())) if token else (PROXIED,)

        async def call() -> pb.CompactionResponse:
            response = await unary(session.connection, method, data, headers)
            return parse(pb.CompactionResponse, response)

        return await self._checked(call(), is_linearizable=method.startswith("KV/"))

    async def use_token(self, token: str) -> None:
        """Restart the TTL of a client's token, with an empty txn, which needs no permission."""
        session = await self.verified(needs_history=False)
        await unary(session.connection, "KV/Txn", b"", (PROXIED, (b"token", token.encode())))

    # --- with the migration's credentials ---------------------------------------------------------

    async def request[M: Message](
        self,
        method: str,
        request: Message,
        kind: type[M],
        seconds: float = CALL_SECONDS,
        *,
        needs_history: bool = True,
    ) -> M:
        """Make a unary call."""
        session = await self.verified(needs_history=needs_history)
        call = ask(session, method, request, kind, seconds)
        return await self._checked(call, is_linearizable=method == "KV/Range")

    async def hash_kv(self, revision: int) -> pb.HashKVResponse:
        """Return the source's hash.

        etcd applies nothing while it hashes, so other calls may time out. Closing the connection
        for that would lose the hash, and the next attempt would stall the source again.
        """
        session, request = await self.verified(), pb.HashKVRequest(revision=revision)
        with self._client.upstream.keeping(session.connection):
            call = ask(session, "Maintenance/HashKV", request, pb.HashKVResponse, HASH_SECONDS)
            return await self._checked(call)

    async def open(
        self,
        method: str,
        request: Message,
        limit: int = BUFFER_BYTES,
        *,
        needs_history: bool = True,
    ) -> Responses:
        """Start a streaming call, which ends if its member loses the leader."""
        await self.read(needs_history=needs_history)  # logs in if necessary
        session = await self.verified(needs_history=needs_history)
        return session.open(method, request, (NEEDS_LEADER,), limit)

    async def read(self, at: int = 0, *, needs_history: bool = True) -> pb.ResponseHeader:
        """Return the header of a linearizable read at the revision `at`."""
        kind = pb.RangeResponse
        return (await self.request("KV/Range", probe(at), kind, needs_history=needs_history)).header

    async def local_read[M: Message](
        self, fresh: pb.ResponseHeader, method: str, request: Message, kind: type[M], **options: Any
    ) -> M:
        """Make a call that a member answers by itself, at the member whose read had header `fresh`.

        A proxy sends each call to another member, so the call is repeated until it gets there.
        """
        for _ in range(SAME_MEMBER_TRIES):
            response = await self.request(method, request, kind, **options)
            if response.header.member_id == fresh.member_id:  # type: ignore[attr-defined]
                return response
        raise SourceError(f"the source failed over before it answered {method}", Code.UNAVAILABLE)

    async def position(
        self, fresh: pb.ResponseHeader | None = None, *, needs_history: bool = True
    ) -> Position:
        """Return the source's position after a linearizable read, or after the read `fresh`.

        Unlike AuthStatus and the list of alarms, this adds no entry to etcd's Raft log.
        """
        fresh = fresh or await self.read(needs_history=needs_history)
        request, kind = pb.StatusRequest(), pb.StatusResponse
        status = await self.local_read(
            fresh, "Maintenance/Status", request, kind, needs_history=needs_history
        )
        return Position(
            fresh.revision,
            status.raftTerm,
            status.raftAppliedIndex,
            alarmed(status.errors, "CORRUPT"),
            bool(alarmed(status.errors, "NOSPACE")),
        )
