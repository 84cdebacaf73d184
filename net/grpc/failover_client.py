"""A gRPC client for a cluster: keeps one connection to one member, and fails over to another.

The connection is made on demand. Callers wait until it exists, or until every member has proved
unreachable. A member counts as reached only once it has answered in HTTP/2. Otherwise a member that
accepts the TCP connection and then stays silent would block every caller.

While the connection is in use, its member is probed once a second with a linearizable MemberList
call. If the member hangs or has lost its quorum, and another member passes the probe, new calls go
to that other member. The old member is then probed again, and its connection is closed if that
probe fails too. Closing ends the calls on the old connection, so that their callers can reopen
watches on the new connection.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from trouped.net.containment import contain
from trouped.net.dial_errors import dial_error
from trouped.net.grpc.client import MESSAGE_BYTES_MAX, GrpcClientConnection
from trouped.net.grpc.member_list import list_members
from trouped.net.tls.handshake_errors import reason_of
from trouped.net.urls import split_host_port

DIAL_SECONDS: Final = 5.0
HEAD_START_SECONDS: Final = 0.5
"""How long one member is dialled alone before the next is dialled as well."""
PROBE_SECONDS: Final = 1.0
"""The pause between probes, and the time that a member has to answer one."""
LAST_PROBE_SECONDS: Final = 2.0
"""The probe timeout for the previous member, once new calls have failed over to another member.

If the probe times out, the old connection is closed and the calls still open on it fail.
"""
SYNC_SECONDS: Final = 5.0
PING_PAUSE_MIN: Final = 10.0
"""The shortest pause between keepalive pings, in seconds, as in grpc-go.

A minimum is needed because members disconnect clients that ping too often.
"""
Ready = Callable[[GrpcClientConnection | None], None]


class Endpoint(NamedTuple):
    """A member's client address: "host:port", or the path of a Unix socket."""

    address: str
    secure: bool
    is_unix: bool = False

    @classmethod
    def parse(cls, text: str, *, secure: bool) -> Endpoint:
        """Parse an endpoint as etcd's clients do. `secure` applies if it has no scheme."""
        text = text.strip()
        scheme, colon, rest = text.partition(":")
        scheme = scheme.lower()
        if colon and scheme in ("unix", "unixs"):
            return cls(rest.removeprefix("//"), scheme == "unixs", is_unix=True)
        if not rest.startswith("//"):
            return cls(text.removesuffix("/"), secure)
        # Names from DNS end with a dot, which names in certificates never have.
        return cls(rest[2:].partition("/")[0].replace(".:", ":"), scheme == "https")

    @property
    def url(self) -> str:
        """The base URL of the member's HTTP endpoints."""
        return f"{'https' if self.secure else 'http'}://{self.address}"


Dialled = tuple[Endpoint, GrpcClientConnection]


class Upstream:
    """A client's connection to a cluster: connects to a working member, and fails over to another.

    Failures are reported through `log(level, msg, **fields)`.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        log: Callable[..., None],
        tls: ssl.SSLContext | Callable[[], ssl.SSLContext | None] | None = None,
        *,
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        dial_seconds: float = DIAL_SECONDS,
        keepalive: tuple[float, float] = (0.0, 0.0),
    ) -> None:
        """Set up the client; it connects on first use.

        If `tls` is a function, it is called for each new connection, so that certificates can be
        replaced. `keepalive` is a pair of times in seconds: the idle time before a ping, and the
        ping's timeout. An idle time of 0 disables pings.
        """
        self.endpoints = random.sample(endpoints, len(endpoints))
        """The members' addresses in dialling order. The most recently connected one comes last."""
        self.error = "no endpoints available"
        self._log = log
        self._tls = tls
        self._limit = message_bytes_max
        self._dial_seconds = dial_seconds
        self._keepalive = keepalive
        self._connection: GrpcClientConnection | None = None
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

    async def dial(self, endpoint: Endpoint) -> GrpcClientConnection | None:
        """Return a separate connection to one member, which the caller must close, or None."""
        dialled = await self._dial(endpoint, probe=False)
        return dialled[1] if dialled else None

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def sync_endpoints(self, interval: float) -> None:
        """Replace the endpoints by the members' client URLs every `interval` seconds."""
        self._start(self._sync(interval))

    async def _sync(self, interval: float) -> None:
        # A proxy configured for TLS must not switch to plaintext URLs, nor the reverse.
        kinds = {endpoint.secure for endpoint in self.endpoints}
        while True:
            await asyncio.sleep(interval)
            ready: asyncio.Future[GrpcClientConnection | None] = asyncio.Future()
            self.connected(ready.set_result)
            if (connection := await ready) is None:
                continue  # each member that can't be reached has been logged
            listing = await list_members(connection, SYNC_SECONDS)
            listed = dict.fromkeys(
                Endpoint.parse(url, secure=True in kinds) for url in listing.urls
            )
            usable = [endpoint for endpoint in listed if endpoint.secure in kinds]
            if not usable:
                error = listing.error or "no member advertises a client URL of the same scheme"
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
            if found := await self._dial_any(self.endpoints, probe=False):
                self._use(*found)
        finally:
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
        self._start(self._monitor(endpoint, connection))
        if self._keepalive[0]:
            self._start(self._keep_alive(connection))

    async def _monitor(self, endpoint: Endpoint, connection: GrpcClientConnection) -> None:
        """Probe the connection while it is in use, and fail over if its member stops serving."""
        calls_seen = 0
        while connection is self._connection and not connection.lost:
            await asyncio.sleep(PROBE_SECONDS)
            others = [other for other in self.endpoints if other != endpoint]
            is_used = connection.has_calls or connection.calls_begun != calls_seen
            if not (others and is_used) or connection.lost:
                continue
            calls_seen = connection.calls_begun + 1  # not counting the probe as use
            listing = await list_members(connection, PROBE_SECONDS)
            if listing.is_serving or connection.lost:
                continue
            calls_seen = 0  # probe again even if the clients have given up
            found = await self._dial_any(others, probe=True)
            if found is not None and connection is self._connection:
                fields = {"from": endpoint.address, "to": found[0].address, "error": listing.error}
                self._log("warn", "failing over to another member", **fields)
                self._use(*found)
            elif found is not None:
                found[1].close()
        if not connection.lost:
            await self._retire(connection)

    @staticmethod
    async def _retire(connection: GrpcClientConnection) -> None:
        """After failover, close the old connection when it has no calls or fails a probe."""
        while connection.has_calls:
            if not (await list_members(connection, LAST_PROBE_SECONDS)).is_serving:
                break
            await asyncio.sleep(PROBE_SECONDS)
        connection.close()

    async def _dial_any(self, endpoints: Sequence[Endpoint], *, probe: bool) -> Dialled | None:
        """Connect to the first of `endpoints` that answers, and return it with its connection.

        The endpoints are dialled in order. If one has not answered after HEAD_START_SECONDS, the
        next is dialled in parallel. Returns None if all of them fail.
        """
        untried = list(endpoints)
        dials: set[asyncio.Task[Dialled | None]] = set()
        try:
            while untried or dials:
                if untried:
                    dials.add(asyncio.create_task(self._dial(untried.pop(0), probe=probe)))
                done, dials = await asyncio.wait(
                    dials,
                    timeout=HEAD_START_SECONDS if untried else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if found := [dialled for dial in done if (dialled := dial.result())]:
                    for _, spare in found[1:]:
                        spare.close()
                    return found[0]
            return None
        finally:
            for dial in dials:
                dial.cancel()

    async def _dial(self, endpoint: Endpoint, *, probe: bool) -> Dialled | None:
        """Connect to one member and wait for its answer. On failure, log why and return None."""
        try:
            with ExitStack() as on_failure:
                async with asyncio.timeout(self._dial_seconds):
                    connection = await self._open(endpoint)
                    on_failure.callback(connection.close)
                    await connection.greeted()
                if probe:
                    listing = await list_members(connection, self._dial_seconds)
                    if not listing.is_serving:
                        raise ConnectionError(listing.error)
                on_failure.pop_all()
        except (OSError, ValueError, OverflowError) as error:
            reason = str(error) or f"dial tcp {endpoint.address}: i/o timeout"
            self.error = f'connection error: desc = "transport: Error while dialing: {reason}"'
            self._log("warn", "can't reach a member", endpoint=endpoint.address, error=reason)
            return None
        return endpoint, connection

    async def _open(self, endpoint: Endpoint) -> GrpcClientConnection:
        loop = asyncio.get_running_loop()
        source = self._tls if endpoint.secure else None
        tls = source() if callable(source) else source
        if endpoint.secure and tls is None:
            raise OSError("authentication handshake failed: the certificates can't be used")

        def new_connection() -> GrpcClientConnection:
            return GrpcClientConnection(
                "localhost" if endpoint.is_unix else endpoint.address,
                scheme="https" if endpoint.secure else "http",
                message_bytes_max=self._limit,
            )

        if endpoint.is_unix:
            name = "localhost" if tls else None
            _, unix = await loop.create_unix_connection(
                new_connection, endpoint.address, ssl=tls, server_hostname=name
            )
            return unix
        host, port = split_host_port(endpoint.address)
        try:
            _, connection = await loop.create_connection(
                new_connection,
                host,
                int(port),
                ssl=tls,
                # certificates omit the trailing dot of a DNS name
                server_hostname=host.removesuffix(".") if tls else None,
            )
        except ssl.SSLError as error:
            raise OSError(f"authentication handshake failed: {reason_of(error)}") from None
        except OSError as error:
            raise OSError(dial_error(host, int(port), error)) from None
        return connection

    async def _keep_alive(self, connection: GrpcClientConnection) -> None:
        """Ping an idle connection, and close it if the member does not respond in time."""
        pause, ping_timeout = self._keepalive
        pause = max(pause, PING_PAUSE_MIN)
        while not connection.lost:
            heard = connection.heard
            await asyncio.sleep(pause)
            if connection.heard != heard:
                continue
            connection.ping()
            await asyncio.sleep(ping_timeout)
            if connection.heard == heard:
                connection.close()
                return
