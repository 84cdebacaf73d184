"""A gateway's dealings with the source: forwarding writes, and waiting until reads are fresh.

Every coroutine also ends when the cluster is promoted, so that its request is served locally.
They have no timeout of their own.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from math import inf
from typing import Any, Final

from trouped.actors.gateway.backend import DROPPED
from trouped.actors.source.client import (
    PROBE_KEY,
    Source,
    SourceError,
    UnreachableError,
    parse,
)
from trouped.actors.source.replica import Replica
from trouped.api.v3.kv import SMALL_RESPONSE_BYTES
from trouped.base.actor_config import ActorConfig
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv import errors
from trouped.kv.errors import Code, EtcdError
from trouped.kv.follow.state import FOLLOW_RELEASE, Phase

RETRY_SECONDS: Final = 0.05
PROBE_SECONDS: Final = 2.0
HELD_BYTES_MAX: Final = 128 << 20
"""While this many bytes of responses wait for the copy, further large ones are dropped."""
_PROBE: Final = pb.RangeRequest(key=PROBE_KEY, count_only=True).SerializeToString()


class Relay:
    """One gateway's connection to the source."""

    def __init__(
        self,
        config: ActorConfig,
        replica: Replica,
        lowest_release: Callable[[], int],
        subscribe: Callable[[], None],
    ) -> None:
        """`subscribe()` asks for commits to be applied on this member without delay."""
        self.source = Source(config)
        self._config = config
        self._replica = replica
        self._lowest_release = lowest_release
        self._subscribe = subscribe
        self._waiting: list[asyncio.Future[tuple[int, int]]] = []
        self._prober: asyncio.Task[None] | None = None
        self._held_bytes = 0
        self._probe_failed_at = -inf

    @property
    def is_source_down(self) -> bool:
        """Whether the source has recently failed to answer a read's question."""
        return time.monotonic() < self._probe_failed_at + PROBE_SECONDS

    @property
    def has_old_member(self) -> bool:
        """Whether a member runs a release that cannot apply the steps of a migration."""
        return 0 < self._lowest_release() <= FOLLOW_RELEASE

    def refusal(self) -> errors.Status | None:
        """Return why clients cannot be served, if they cannot."""
        replica = self._replica
        if replica.refresh().phase == Phase.COPYING:
            if replica.has_own_data:
                return errors.FOLLOW_HAS_DATA
            return errors.FOLLOW_OLD_MEMBERS if self.has_old_member else errors.FOLLOW_COPYING
        return None if self._config.follow or replica.is_promoted else errors.FOLLOW_NO_FLAG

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
        self.check_serving()
        replica = self._replica
        waiter: asyncio.Future[tuple[int, int]] = asyncio.Future()
        self._waiting.append(waiter)
        if self._prober is None or self._prober.done():
            self._prober = asyncio.create_task(self._probe_for_waiters())
        revision, auth = await waiter
        self._subscribe()
        await replica.until(
            lambda: replica.is_promoted or (replica.revision >= revision and replica.auth >= auth)
        )

    async def _probe_for_waiters(self) -> None:
        """Ask the source once for all reads that arrived before the question."""
        while self._waiting:
            due, self._waiting = self._waiting, []
            try:
                needed = await self._probe()
            except (SourceError, TimeoutError):  # the mirror reports why, and the reads time out
                self._probe_failed_at = time.monotonic()
                await asyncio.sleep(RETRY_SECONDS)
                self._waiting += [waiter for waiter in due if not waiter.done()]
                continue
            self._probe_failed_at = -inf
            for waiter in due:
                if not waiter.done():
                    waiter.set_result(needed)

    async def _probe(self) -> tuple[int, int]:
        """Return the revision and the auth state that a read must wait for."""
        replica = self._replica
        if replica.refresh().phase == Phase.PROMOTED:
            return 0, 0
        if not (replica.auth & 1 or self._config.follow_cert):
            # Cheaper than AuthStatus, which etcd sends through its Raft log. That the source
            # answers an anonymous read shows that its users do not matter.
            try:
                async with asyncio.timeout(PROBE_SECONDS):
                    data = await self.source.forward("KV/Range", _PROBE)
                header = parse(pb.RangeResponse, data).header
                replica.check_source(header.cluster_id)
                return header.revision, 0
            except SourceError as error:
                if error.text != errors.USER_EMPTY.text:
                    raise
        position = await self.source.position(PROBE_SECONDS)
        replica.check_source(position.cluster_id)
        return position.revision, position.auth if (position.auth | replica.auth) & 1 else 0

    # --- writes -----------------------------------------------------------------------------------

    async def forward(
        self, method: str, data: bytes, caller: Any, *, is_write: bool
    ) -> tuple[int, bytes] | None:
        """Run a request in the source as its caller. Raises EtcdError.

        Returns the response's revision and the rest after its header, or None if the cluster has
        been promoted and must run the request itself. A write is sent again only if it is certain
        that it was not applied.
        """
        self.check_serving()
        replica = self._replica
        while True:
            token = await self._token_of(caller)
            self._subscribe()
            if is_write:
                await replica.until(lambda: replica.state.phase != Phase.FENCING)
            if replica.refresh().phase == Phase.PROMOTED:
                return None
            if caller.closed:  # its client may have gone on to write something newer
                raise EtcdError(errors.TIMEOUT)
            try:
                response = await self.source.forward(method, data, token)
                return await self._accept(response, is_write=is_write)
            except SourceError as error:
                is_fenced = error.text == errors.CORRUPT.text
                may_repeat = not is_write and error.code == Code.UNAVAILABLE
                if not (is_fenced or may_repeat or isinstance(error, UnreachableError)):
                    raise EtcdError(errors.by_text(error.code, error.text)) from None
            await asyncio.sleep(RETRY_SECONDS)

    async def _token_of(self, caller: Any) -> str:
        """Return the token that the source has issued to the caller; "" while auth is disabled."""
        identity, replica = getattr(caller, "identity", None), self._replica
        token: str = identity.source_token if identity is not None else ""
        if token or replica.is_promoted:
            return token
        if self._config.follow_cert:
            await self.catch_up()  # trouped before 0.3 takes our certificate for the caller's
        if not replica.auth & 1 or replica.is_promoted:
            return ""
        if identity is not None:
            raise EtcdError(errors.INVALID_AUTH_TOKEN)  # the client then logs in again
        has_certificate = getattr(caller, "certificate_name", "")
        raise EtcdError(errors.FOLLOW_NEEDS_TOKEN if has_certificate else errors.USER_EMPTY)

    async def _accept(self, data: bytes, *, is_write: bool) -> tuple[int, bytes]:
        """Split a response. A write is acknowledged only once this cluster has its revision."""
        response = parse(pb.CompactionResponse, data)  # it knows no field but the header
        replica, revision = self._replica, response.header.revision
        replica.check_source(response.header.cluster_id)
        response.ClearField("header")
        if is_write:
            await self._hold(len(data), revision)
            if replica.is_promoted and revision > replica.state.final_revision:
                raise EtcdError(errors.TIMEOUT)  # a forced promotion has left it behind
        return revision, response.SerializeToString()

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
