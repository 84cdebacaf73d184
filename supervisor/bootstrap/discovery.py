"""The members that found a cluster, by a discovery service (`--discovery-endpoints`, v3).

The service is another trouped or etcd. Below /_etcd/registry/TOKEN are the cluster's size, which
somebody has put there, and its members: each puts itself there, and waits until there are as many
as the size says. The first ones are in; who comes later is refused.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from google.protobuf.message import Message

from trouped.base.records import replaced
from trouped.base.redaction import HIDDEN
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import AUTH_NOT_ENABLED, Code
from trouped.kv.identity import member_id
from trouped.net.grpc.client import ClientCall, GrpcClientConnection, Header
from trouped.net.grpc.failover_client import Endpoint, Upstream
from trouped.net.tls.certificates import CertificateError, make_client_context
from trouped.net.urls import format_initial_cluster, parse_initial_cluster
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.logs.sink import LogSink

if TYPE_CHECKING:
    import ssl

REGISTRY: Final = "/_etcd/registry"
BACKOFF_MAX: Final = 8
"""The pause before another try grows up to two to the power of this, in seconds."""
SIZE_NOT_FOUND: Final = "discovery: size key not found"
BAD_SIZE: Final = "discovery: size key is bad"
FULL: Final = "discovery: cluster is full"
INVALID_URL: Final = "discovery: invalid peer URL"
R = TypeVar("R", bound=Message)
T = TypeVar("T")


class DiscoveryError(Exception):
    """The service does not let this member in; the text is etcd's."""


class CallFailedError(Exception):
    """A call came back with another code than OK."""


def join(config: Config, sink: LogSink) -> Config:
    """Return the configuration with the initial cluster that the service tells.

    Waits until it is complete. Raises ConfigError with etcd's text.
    """
    log = partial(
        _log,
        sink,
        {
            "discovery-token": HIDDEN,
            "discovery-endpoints": ",".join(config.discovery_endpoints),
        },
    )
    try:
        text = asyncio.run(Registration(config, log).join())
    except (DiscoveryError, CertificateError) as error:
        log("error", "discovery failed to join cluster", error=str(error))
        log("warn", "do not reuse discovery token; generate a new one to bootstrap a cluster")
        reason = f"failed to join discovery cluster ({error})"
        fields = {"discovery-token": HIDDEN, "error": reason}
        msg = "failed to bootstrap; discovery token was already used"
        raise ConfigError(reason, msg=msg, fields=fields) from None
    log("info", "discovery joined cluster successfully", cluster=text)
    cluster = parse_initial_cluster(text)
    urls = [url for each in cluster.values() for url in each]
    if len(set(urls)) != len(urls):
        raise ConfigError.at_start(f"discovery cluster {text} has duplicate url")
    own = tuple(sorted(map(str, config.initial_advertise_peer_urls)))
    if cluster.get(config.name) != own:
        text = f'discovery cluster {text} has another member with the name "{config.name}"'
        raise ConfigError.at_start(text)
    return replaced(
        config,
        initial_cluster=cluster,
        initial_cluster_text=text,
        initial_cluster_token=config.discovery_token,
    )


def _log(sink: LogSink, told: dict[str, object], level: str, msg: str, **fields: object) -> None:
    sink.log(level, msg, **told, **fields)


class Registration:
    """One member at the service."""

    def __init__(self, config: Config, log: Callable[..., None]) -> None:
        urls = sorted(map(str, config.initial_advertise_peer_urls))
        identity = member_id(urls, config.discovery_token)
        registry = posixpath.normpath(f"{REGISTRY}/{config.discovery_token}")
        self._size_key = f"{registry}/_config/size".encode()
        self._members_prefix = f"{registry}/members".encode()
        self._own_key = f"{registry}/members/{identity:x}".encode()
        self._own = format_initial_cluster({config.name: urls}).encode()
        self._config = config
        self._log = log
        self._tries = 0
        self._token: tuple[Header, ...] = ()
        self._user = config.discovery_user
        tls = _tls(config)
        self._service = Upstream(
            [Endpoint.parse(text, secure=tls is not None) for text in config.discovery_endpoints],
            log,
            tls or make_client_context("h2"),
            dial_seconds=config.discovery_dial_timeout_seconds,
            keepalive=(
                config.discovery_keepalive_time_seconds,
                config.discovery_keepalive_timeout_seconds,
            ),
        )

    async def join(self) -> str:
        """Register, wait for the others and return them as --initial-cluster has them."""
        await self._look()
        await self._patiently("register member itself", self._register)
        size, members, revision = await self._look()
        while len(members) < size:
            found = {"clusterSize": size, "found-peers": len(members)}
            self._log("info", "waiting for peers from discovery service", **found)
            await self._changed(revision)
            size, members, revision = await self._look()
        text = ",".join(members[:size])
        try:
            parse_initial_cluster(text)
        except ValueError:
            raise DiscoveryError(INVALID_URL) from None
        return text

    async def _look(self) -> tuple[int, list[str], int]:
        """Return size, members in the order they came, and as of which revision.

        Raises DiscoveryError if there is no such cluster, or no place in it.
        """
        return await self._patiently("cluster status check", self._status)

    async def _status(self) -> tuple[int, list[str], int]:
        size = await self._get(pb.RangeRequest(key=self._size_key))
        if not size.kvs:
            raise DiscoveryError(SIZE_NOT_FOUND)
        try:
            wanted = int(size.kvs[0].value)
        except ValueError:
            wanted = 0
        if wanted <= 0:
            raise DiscoveryError(BAD_SIZE)
        prefix = self._members_prefix
        request = pb.RangeRequest(key=prefix, range_end=prefix[:-1] + bytes([prefix[-1] + 1]))
        response = await self._get(request)
        pairs = sorted(response.kvs, key=lambda pair: pair.create_revision)
        pairs = [pair for pair in pairs if b"=" in pair.value]
        if all(pair.key != self._own_key for pair in pairs[:wanted]) and len(pairs) >= wanted:
            raise DiscoveryError(FULL)
        members = [pair.value.decode(errors="replace").strip() for pair in pairs]
        return wanted, members, response.header.revision

    async def _register(self) -> None:
        request = pb.PutRequest(key=self._own_key, value=self._own)
        await self._ask(b"/etcdserverpb.KV/Put", request, pb.PutResponse)
        member = posixpath.basename(self._own_key.decode())
        key = f"{REGISTRY}/{HIDDEN}/members/{member}"  # the real key holds the token
        told = {"memberKey": key, "memberInfo": self._own.decode()}
        self._log("info", "register member itself successfully", **told)

    async def _patiently(self, step: str, work: Callable[[], Awaitable[T]]) -> T:
        """Do something until the service answers, with growing pauses."""
        while True:
            try:
                done = await work()
            except (CallFailedError, TimeoutError) as error:
                self._tries += 1
                pause = 1 << min(self._tries, BACKOFF_MAX)
                why = {"reason": step, "backoff": f"{pause}s", "error": str(error) or "timeout"}
                self._log("warn", "retry connecting to discovery service", **why)
                self._token = ()  # it may be what was wrong
                await asyncio.sleep(pause)
            else:
                self._tries = 0
                return done

    # --- calls --------------------------------------------------------------------------------

    async def _get(self, request: pb.RangeRequest) -> pb.RangeResponse:
        return await self._ask(b"/etcdserverpb.KV/Range", request, pb.RangeResponse)

    async def _ask(self, path: bytes, request: Message, kind: type[R]) -> R:
        """Make a call as the user of the service, if there is one."""
        if self._user and not self._token:
            await self._log_in()
        return await self._call(path, request, kind)

    async def _log_in(self) -> None:
        name, password = self._user, self._config.discovery_password
        if not password:
            name, _, password = name.partition(":")
        login = pb.AuthenticateRequest(name=name, password=password)
        path = b"/etcdserverpb.Auth/Authenticate"
        try:
            answer = await self._call(path, login, pb.AuthenticateResponse)
        except CallFailedError as error:
            if not str(error).endswith(AUTH_NOT_ENABLED.text):
                raise
            self._user = ""  # the service has no users
        else:
            self._token = ((b"token", answer.token.encode()),)

    async def _call(self, path: bytes, request: Message, kind: type[R]) -> R:
        waiter = Waiter(self._service, path, request, self._token)
        async with asyncio.timeout(self._config.discovery_request_timeout_seconds):
            return kind.FromString(await waiter.first())

    async def _changed(self, revision: int) -> None:
        """Return when somebody has registered after a revision, or the service has gone."""
        prefix = self._members_prefix
        create = pb.WatchCreateRequest(
            key=prefix,
            range_end=prefix[:-1] + bytes([prefix[-1] + 1]),
            start_revision=revision + 1,
        )
        request = pb.WatchRequest(create_request=create)
        waiter = Waiter(self._service, b"/etcdserverpb.Watch/Watch", request, self._token)
        try:
            while not pb.WatchResponse.FromString(await waiter.first()).events:
                continue
        except CallFailedError:
            return  # the next look waits for it
        finally:
            waiter.cancel()


class Waiter:
    """A call, and its messages one by one; a receiver of net.grpc.client."""

    def __init__(
        self, service: Upstream, path: bytes, request: Message, headers: tuple[Header, ...]
    ) -> None:
        self._service = service
        self._path = path
        self._request = request
        self._headers = headers
        self._call: ClientCall | None = None
        self._came: asyncio.Queue[bytes | CallFailedError] = asyncio.Queue()
        service.connected(self._begin)

    def _begin(self, connection: GrpcClientConnection | None) -> None:
        if connection is None:
            self._came.put_nowait(CallFailedError(self._service.error))
            return
        self._call = connection.call(self._path, self, self._headers)
        is_watch = isinstance(self._request, pb.WatchRequest)
        self._call.send(self._request.SerializeToString(), last=not is_watch)

    async def first(self) -> bytes:
        """Return the next message. Raises CallFailedError when there is none any more."""
        came = await self._came.get()
        if isinstance(came, CallFailedError):
            raise came
        return came

    def cancel(self) -> None:
        """End the call."""
        if self._call is not None:
            self._call.cancel()

    def on_message(self, message: bytes) -> None:
        """See net.grpc.client.Receiver."""
        self._came.put_nowait(message)

    def on_end(self, code: int, text: str) -> None:
        """See net.grpc.client.Receiver."""
        self._came.put_nowait(CallFailedError(f"{Code(code).name}: {text}"))


def _tls(config: Config) -> ssl.SSLContext | None:
    """Return how the service is spoken to by TLS, None if it isn't. Raises CertificateError."""
    cert, key = config.discovery_cert, config.discovery_key
    authority, trusting = config.discovery_cacert, config.discovery_insecure_skip_tls_verify
    if config.discovery_insecure_transport and not (cert or key or authority or trusting):
        return None
    return make_client_context("h2", authority=authority, cert=cert, key=key, trusting=trusting)
