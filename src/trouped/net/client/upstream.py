"""Keeps one connection to one member of a cluster, and fails over to another.

The connection is made on demand. Callers wait until it exists, or until every member has proved
unreachable.

While a server uses the connection, it probes the member once a second with a linearizable
MemberList call. If the member hangs or has lost its quorum, and another member passes the probe,
new calls go to that other member. The old member is then probed again, and its connection is closed
if that probe fails too. Closing ends the calls on the old connection, so that their callers can
reopen watches on the new connection.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty

from trouped.etcdpb.rpc_pb2 import MemberListRequest, MemberListResponse
from trouped.kv.errors import Code
from trouped.net.client.calls import parse, unary_within
from trouped.net.client.config import KEEPALIVE_SECONDS_MIN, ClientConfig, Endpoint
from trouped.net.client.dialer import Dialer
from trouped.net.client.errors import CallError, UnreachableError
from trouped.net.containment import contain
from trouped.net.grpc.client import GrpcClientConnection

PROBE_SECONDS: Final = 1.0
"""The pause between probes, and the time that a member has to answer one."""
LAST_PROBE_SECONDS: Final = 2.0
"""The probe timeout for the previous member, once new calls have failed over to another member.

If the probe times out, the old connection is closed and the calls still open on it fail.
"""
SYNC_SECONDS: Final = 5.0
_NOT_SERVING: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)
Ready = Callable[[GrpcClientConnection | None], None]


class Upstream:
    """A client's connection to a cluster: connects to a working member, and fails over to another.

    Failures are reported through `log(level, msg, **fields)`.
    """

    def __init__(self, config: ClientConfig, log: Callable[..., None]) -> None:
        self.endpoints = list(config.endpoints)
        """The members' addresses in dialling order. The most recently connected one comes last."""
        if config.in_server:
            random.shuffle(self.endpoints)
        self.dialer = Dialer(config, log)
        self.error = "no endpoints available"
        self._config = config
        self._log = log
        self._connection: GrpcClientConnection | None = None
        self._kept: list[GrpcClientConnection] = []
        self._waiting: list[Ready] = []
        self._tasks: set[asyncio.Task[None]] = set()

    def connected(self, ready: Ready) -> None:
        """Call `ready` with the connection, or with None if no member can be reached."""
        if self._connection is not None and not self._connection.lost:
            ready(self._connection)
            return
        self._waiting.append(ready)
        if len(self._waiting) == 1:
            self._start(self._connect())

    async def connection(self) -> GrpcClientConnection:
        """Return the connection. Raises UnreachableError."""
        found: asyncio.Future[GrpcClientConnection | None] = asyncio.Future()
        self.connected(lambda one: None if found.done() else found.set_result(one))
        if (connection := await found) is None:
            raise UnreachableError(self.error, Code.UNAVAILABLE)
        return connection

    def disconnect(self) -> None:
        """Close the connection, or give up on making one."""
        for task in self._tasks:
            task.cancel()
        if self._connection is not None:
            self._connection.close()
        self._connection = None
        self._wake_waiters()

    @contextmanager
    def keeping(self, connection: GrpcClientConnection) -> Iterator[None]:
        """Keep using a connection for a call that stalls its member, while that is running."""
        self._kept.append(connection)
        try:
            yield
        finally:
            self._kept.remove(connection)

    async def give_up(self, connection: GrpcClientConnection) -> None:
        """Close a connection whose member does not serve, unless it is being kept."""
        if not await self._is_kept(connection):
            connection.close()

    async def _is_kept(self, connection: GrpcClientConnection) -> bool:
        return connection in self._kept and await _is_running(connection)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def sync_endpoints(self, interval: float) -> None:
        """Replace the endpoints by the members' client URLs every `interval` seconds."""
        self._start(self._sync(interval))

    async def _sync(self, interval: float) -> None:
        # A proxy configured for TLS must not switch to plaintext URLs, nor the reverse.
        kinds = {endpoint.is_secure for endpoint in self.endpoints}
        while True:
            await asyncio.sleep(interval)
            error = "no member advertises a client URL of the same scheme"
            try:
                urls = await _client_urls(await self.connection(), SYNC_SECONDS)
            except UnreachableError:
                continue  # each member that can't be reached has been logged
            except CallError as failure:
                urls, error = [], failure.text
            listed = dict.fromkeys(Endpoint.parse(url, is_secure=True in kinds) for url in urls)
            usable = [endpoint for endpoint in listed if endpoint.is_secure in kinds]
            if not usable:
                self._log("info", "Auto sync endpoints failed.", error=error)
            elif set(usable) != set(self.endpoints):
                kept = [endpoint for endpoint in self.endpoints if endpoint in usable]
                added = [endpoint for endpoint in usable if endpoint not in kept]
                self.endpoints = random.sample(added, len(added)) + kept
                urls = [endpoint.url for endpoint in usable]
                self._log("info", "set etcd endpoints by autoSync", endpoints=urls)

    async def _connect(self) -> None:
        self._connection = None
        try:
            self._use(*await self.dialer.dial(self.endpoints))
        except UnreachableError as error:
            self.error = error.text
        except Exception as error:  # noqa: BLE001  # the waiters must still be called
            contain(error)
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        waiting, self._waiting = self._waiting, []
        for ready in waiting:
            try:
                ready(self._connection)
            except Exception as error:  # noqa: BLE001  # the other waiters must still be called
                contain(error)

    def _use(self, endpoint: Endpoint, connection: GrpcClientConnection) -> None:
        self._connection = connection
        if endpoint in self.endpoints:
            after = self.endpoints.index(endpoint) + 1
            self.endpoints = self.endpoints[after:] + self.endpoints[:after]
        if self._config.in_server:
            self._start(self._monitor(endpoint, connection))
        if self._config.keepalive_seconds:
            self._start(self._keep_alive(connection))

    async def _monitor(self, endpoint: Endpoint, connection: GrpcClientConnection) -> None:
        """Probe the connection while it is in use, and fail over if its member stops serving."""
        calls_seen, probe = 0, partial(_why_not_serving, seconds=self._config.dial_seconds)
        while connection is self._connection and not connection.lost:
            await asyncio.sleep(PROBE_SECONDS)
            others = [other for other in self.endpoints if other != endpoint]
            is_used = connection.has_calls or connection.calls_begun != calls_seen
            if not (others and is_used) or connection.lost:
                continue
            calls_seen = connection.calls_begun + 1  # not counting the probe as use
            problem = await _why_not_serving(connection, PROBE_SECONDS)
            if not problem or connection.lost or await self._is_kept(connection):
                continue
            calls_seen = 0  # probe again even if the clients have given up
            try:
                other, replacement = await self.dialer.dial(others, probe)
            except UnreachableError:
                continue  # the dialer has logged why
            if connection is self._connection:
                fields = {"from": endpoint.address, "to": other.address, "error": problem}
                self._log("warn", "failing over to another member", **fields)
                self._use(other, replacement)
            else:
                replacement.close()
        if not connection.lost:
            await self._retire(connection)

    async def _retire(self, connection: GrpcClientConnection) -> None:
        """After failover, close the old connection when it has no calls or fails a probe."""
        while connection.has_calls and not connection.lost:
            if await _why_not_serving(connection, LAST_PROBE_SECONDS):
                await self.give_up(connection)
            await asyncio.sleep(PROBE_SECONDS)
        connection.close()

    async def _keep_alive(self, connection: GrpcClientConnection) -> None:
        """Ping an idle connection, and close it if the member does not respond in time."""
        pause = max(self._config.keepalive_seconds, KEEPALIVE_SECONDS_MIN)
        while not connection.lost:
            heard = connection.heard
            await asyncio.sleep(pause)
            if connection.heard != heard:
                continue
            connection.ping()
            await asyncio.sleep(self._config.keepalive_timeout_seconds)
            if connection.heard == heard:
                connection.close()
                return


async def _client_urls(connection: GrpcClientConnection, seconds: float) -> list[str]:
    """Return the voters' client URLs. The call needs a quorum. Raises CallError."""
    request = MemberListRequest(linearizable=True)
    data = await unary_within(connection, "Cluster/MemberList", request, seconds)
    members = parse(MemberListResponse, data).members
    return [url for one in members if one.name and not one.isLearner for url in one.clientURLs]


async def _why_not_serving(connection: GrpcClientConnection, seconds: float) -> str:
    """Probe a member; return "" if it serves. An authentication error shows that it does."""
    try:
        await _client_urls(connection, seconds)
    except CallError as error:
        if error.code in _NOT_SERVING:
            return error.text or Code(error.code).name
    return ""


async def _is_running(connection: GrpcClientConnection) -> bool:
    """Make a call that needs neither a quorum nor the store. etcd would punish frequent pings."""
    try:
        await unary_within(connection, "Health/Check", Empty(), LAST_PROBE_SECONDS)
    except CallError as error:
        return error.code not in _NOT_SERVING
    return True
