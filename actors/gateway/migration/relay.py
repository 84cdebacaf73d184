"""A gateway's dealings with the source: forwarding writes, and waiting until reads are fresh.

Every coroutine also ends when the cluster is promoted, so that its request is served locally.
They have no timeout of their own.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from trouped.actors.gateway.dispatcher import DROPPED
from trouped.actors.source.client import Source
from trouped.actors.source.connection import SourceError
from trouped.actors.source.replica import Replica
from trouped.actors.source.users import SourceUsers
from trouped.api.backend import Waiter
from trouped.api.v3.kv import SMALL_RESPONSE_BYTES
from trouped.base.actor_config import ActorConfig
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv import errors
from trouped.kv.errors import Code, EtcdError
from trouped.kv.migration.state import ENDED, OVERTAKEN, Phase
from trouped.net.client.errors import CallError
from trouped.net.grpc.rpcs import RPCS
from trouped.policy.migration import fences
from trouped.policy.migration.identity import first_put, shows_put

RETRY_SECONDS: Final = 0.05
PROBE_SECONDS: Final = 2.0
HELD_BYTES_MAX: Final = 128 << 20
"""While this many bytes of responses wait for the copy, further large ones are dropped."""


class Relay:
    """Serves one gateway's requests with the help of the source."""

    def __init__(
        self,
        config: ActorConfig,
        source: Source,
        users: SourceUsers,
        replica: Replica,
        *,
        subscribe: Callable[[], None],
    ) -> None:
        """`subscribe()` asks for commits to be applied on this member without delay."""
        self.source = source
        self._users = users
        self._config = config
        self._replica = replica
        self._subscribe = subscribe
        self._waiting: list[asyncio.Future[tuple[int, int]]] = []
        self._prober: asyncio.Task[None] | None = None
        self._held_bytes = 0

    def refusal(self) -> errors.Status | None:
        """Return why clients cannot be served, if they cannot."""
        replica = self._replica
        if replica.refresh().phase == Phase.COPYING:
            return errors.MIGRATION_HAS_DATA if replica.has_own_data else errors.MIGRATION_COPYING
        return None if self._config.follow or replica.is_promoted else errors.MIGRATION_NO_FLAG

    def breakdown(self) -> errors.Status | None:
        """Return why the copy is no longer kept up to date, unless that is a mere outage."""
        problem = self._replica.refresh().problem
        if problem.startswith((ENDED, OVERTAKEN)):
            return errors.MIGRATION_ENDED
        return errors.MIGRATION_FENCED if problem == fences.SUPERSEDED else None

    def check_serving(self) -> None:
        """Raise EtcdError if clients cannot be served."""
        if status := self.refusal():
            raise EtcdError(status)

    def check_copied(self) -> None:
        """Raise EtcdError until the copy is complete, and so has the source's users."""
        if self._replica.refresh().phase == Phase.COPYING and not self._replica.has_own_data:
            self.check_serving()

    # --- reads ------------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Wait until the database has all that the source had when this call began."""
        replica = self._replica
        revision, auth = await self._ask_source()
        self._subscribe()
        await replica.until(
            lambda: replica.is_promoted or (replica.revision >= revision and replica.auth >= auth)
        )

    async def catch_up_with_users(self) -> None:
        """Wait for the source's users only. Raises CallError."""
        replica = self._replica
        auth = await self._users.at(await self.source.position(needs_history=False))
        self._subscribe()
        await replica.until(lambda: replica.is_promoted or replica.auth >= auth)

    async def _ask_source(self) -> tuple[int, int]:
        """Return the source's revision and auth state, once no other cluster has fenced it."""
        if status := self.refusal() or self.breakdown():
            raise EtcdError(status)
        waiter: asyncio.Future[tuple[int, int]] = asyncio.Future()
        self._waiting.append(waiter)
        if self._prober is None or self._prober.done():
            self._prober = asyncio.create_task(self._probe_for_waiters())
        return await waiter

    async def _probe_for_waiters(self) -> None:
        """Ask the source once for all reads that arrived before the question."""
        while self._waiting:
            due, self._waiting = self._waiting, []
            try:
                async with asyncio.timeout(PROBE_SECONDS):
                    needed = await self._probe()
            except CallError, TimeoutError:  # the mirror reports why, and the reads time out
                await asyncio.sleep(RETRY_SECONDS)
                self._waiting += [waiter for waiter in due if not waiter.done()]
                continue
            for waiter in due:
                if not waiter.done():
                    waiter.set_result(needed)

    async def _probe(self) -> tuple[int, int]:
        """Return the revision and the auth state that a read must wait for."""
        replica = self._replica
        if replica.refresh().phase == Phase.PROMOTED:
            return 0, 0
        anonymous = None
        if not (replica.auth & 1 or self._config.follow_cert):
            # That the source answers an anonymous read shows that its users do not matter.
            anonymous = await self._users.anonymous_read()
        position = await self.source.position(anonymous)
        if problem := fences.alarm_problem(replica.refresh(), position.corrupt):
            raise SourceError(problem)
        auth = 0 if anonymous is not None else await self._users.at(position)
        return position.revision, auth if (auth | replica.auth) & 1 else 0

    # --- writes -----------------------------------------------------------------------------------

    async def forward(
        self, method: str, data: bytes, caller: Waiter, *, is_write: bool
    ) -> tuple[int, bytes] | None:
        """Run a request in the source as its caller. Raises EtcdError.

        Returns the response's revision and the rest after its header, or None if the cluster has
        been promoted and must run the request itself. A write is sent again only if it is certain
        that it was not applied.
        """
        replica = self._replica
        while True:
            if status := self.refusal() or self.breakdown():
                raise EtcdError(status)
            token = await self._token_of(caller, method)
            self._subscribe()
            if is_write:
                await replica.until(lambda: replica.state.phase != Phase.FENCING)
            if replica.refresh().phase == Phase.PROMOTED:
                return None
            try:
                session = await self.source.verified()
                if caller.closed:  # its client may have gone on to write something newer
                    raise EtcdError(errors.TIMEOUT)
                response = await self.source.forward(session, method, data, token)
                return await self._accept(method, data, response, is_write=is_write)
            except CallError as error:
                is_fenced = (
                    error.text == errors.CORRUPT.text and replica.state.problem != fences.CORRUPT
                )
                if not (is_fenced or error.may_resend(is_read=not is_write)):
                    raise EtcdError(errors.by_text(error.code, error.text)) from None
            await asyncio.sleep(RETRY_SECONDS)

    async def _token_of(self, caller: Waiter, method: str) -> str:
        """Return the token that the source has issued to the caller; "" while auth is disabled."""
        identity, replica = getattr(caller, "identity", None), self._replica
        token: str = identity.source_token if identity is not None else ""
        if token or replica.is_promoted:
            return token
        if identity is None and method == "Auth/AuthStatus":  # some versions need no token for it
            return ""
        # Authentication may just have been disabled. Or it may just have been enabled, in a trouped
        # before 0.3, which takes our certificate for the caller's.
        if replica.auth & 1 or self._config.follow_cert:
            await self.catch_up()
        if not replica.auth & 1 or replica.is_promoted:
            return ""
        if identity is not None:
            raise EtcdError(errors.INVALID_AUTH_TOKEN)  # the client then logs in again
        has_certificate = getattr(caller, "certificate_name", "")
        raise EtcdError(errors.MIGRATION_NEEDS_TOKEN if has_certificate else errors.USER_EMPTY)

    async def _accept(
        self, method: str, request: bytes, response: pb.CompactionResponse, *, is_write: bool
    ) -> tuple[int, bytes]:
        """Split a response. A write is acknowledged only once this cluster has its revision."""
        replica, revision = self._replica, response.header.revision
        response.ClearField("header")
        body = response.SerializeToString()
        if RPCS[method].op is None:  # a fenced source refuses the others by itself
            await self._ask_source()  # the answer counts only if no other cluster has taken over
        if is_write:
            await self._hold(len(body), revision)
            if replica.is_promoted and revision > replica.state.final_revision:
                raise EtcdError(errors.TIMEOUT)  # a forced promotion has left it behind
            self._check_put(first_put(method, request, body), revision)
        return revision, body

    def _check_put(self, put: pb.PutRequest | None, revision: int) -> None:
        """Raise EtcdError if the copy's revision is another write than the source's.

        A clone of the source passes the verification for as long as neither has changed.
        """
        if put is not None:
            found = self._replica.range(pb.RangeRequest(key=put.key, revision=revision))
            if found is not None and not shows_put(found, put, revision):
                self.source.distrust()
                raise EtcdError(errors.TIMEOUT)

    async def _hold(self, size: int, revision: int) -> None:
        """Keep a response of `size` bytes until the copy has its revision. Raises EtcdError."""
        replica = self._replica
        if size > SMALL_RESPONSE_BYTES and self._held_bytes > HELD_BYTES_MAX:
            raise EtcdError(errors.by_text(Code.RESOURCE_EXHAUSTED, DROPPED))
        self._subscribe()
        self._held_bytes += size
        try:
            await replica.until(lambda: replica.is_promoted or replica.revision >= revision)
        finally:
            self._held_bytes -= size
