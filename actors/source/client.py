"""The client of a source cluster.

It makes two kinds of calls. `request` and `open` use the migration's own credentials. `forward`
never does: it carries a client's token, or none.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from trouped.base.actor_config import ActorConfig
from trouped.base.records import frozen
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv import errors
from trouped.kv.errors import Code
from trouped.net.grpc.client import GrpcClientConnection, Header
from trouped.net.grpc.failover_client import Endpoint, Upstream
from trouped.net.tls.certificates import CertificateError, make_client_context

M = TypeVar("M", bound=Message)

CALL_SECONDS: Final = 5.0
DIAL_SECONDS: Final = 2.0
BUFFER_BYTES: Final = 8 << 20
PROBE_KEY: Final = b"\0"
PROXIED: Final = (b"grpcgateway-accept", b"*/*")
"""The header with which a source does not take our certificate's Common Name for the caller."""
NEEDS_LEADER: Final = (b"hasleader", b"true")
_NEEDS_LOGIN: Final = frozenset(
    status.text
    for status in (
        errors.USER_EMPTY,
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.PERMISSION_DENIED,
        errors.USER_NOT_FOUND,
    )
)


class SourceError(Exception):
    """A call to the source failed, or its answer cannot be used."""

    def __init__(self, text: str, code: int = Code.FAILED_PRECONDITION) -> None:
        super().__init__(text)
        self.text = text
        self.code = code


class UnreachableError(SourceError):
    """No member of the source could be reached, so the request was not sent."""


@frozen
class Position:
    """The source's state at some moment during a call. `auth` is `AuthState.packed`."""

    revision: int
    auth: int
    member_id: int
    cluster_id: int


class Responses:
    """The responses of one call. The source is paused while more than `limit` bytes are unread."""

    def __init__(
        self, connection: GrpcClientConnection, method: str, headers: Sequence[Header], limit: int
    ) -> None:
        self._messages: deque[bytes] = deque()
        self._bytes = 0
        self._limit = limit
        self._status: tuple[int, str] | None = None
        self._arrived = asyncio.Event()
        self.call = connection.call(f"/etcdserverpb.{method}".encode(), self, headers)

    def __len__(self) -> int:
        return len(self._messages)

    def on_message(self, message: bytes) -> None:
        """Queue a response."""
        self._messages.append(message)
        self._bytes += len(message)
        self.call.reading = self._bytes < self._limit
        self._arrived.set()

    def on_end(self, code: int, text: str) -> None:
        """Note the call's final status."""
        self._status = code, text
        self._arrived.set()

    async def next(self) -> bytes | None:
        """Return the next response, or None after the last. Raises SourceError."""
        while not self._messages:
            if self._status is not None:
                code, text = self._status
                if code != Code.OK:
                    raise SourceError(text, code)
                return None
            self._arrived.clear()
            await self._arrived.wait()
        message = self._messages.popleft()
        self._bytes -= len(message)
        self.call.reading = self._bytes < self._limit
        return message

    def close(self) -> None:
        """Cancel the call, unless it has ended."""
        self.call.cancel()


def parse(kind: type[M], data: bytes | None) -> M:
    """Parse a response of the source. Raises SourceError."""
    if data is None:
        raise SourceError("the source ended a call without a response", Code.UNAVAILABLE)
    try:
        return kind.FromString(data)
    except DecodeError:
        raise SourceError(f"the source sent a malformed {kind.__name__}", Code.INTERNAL) from None


def read_password(path: str) -> str:
    """Return the content of --follow-password-file. Raises SourceError."""
    try:
        return Path(path).read_text(encoding="utf-8").rstrip("\r\n")
    except OSError as error:
        raise SourceError(f"cannot read --follow-password-file {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise SourceError(f"--follow-password-file {path} is not valid UTF-8") from None


def tls_context(config: ActorConfig) -> ssl.SSLContext:
    """Return the TLS settings for connections to the source. Raises OSError."""
    try:
        return make_client_context(
            "h2", authority=config.follow_cacert, cert=config.follow_cert, key=config.follow_key
        )
    except CertificateError as error:
        raise OSError(f"--follow-cacert, --follow-cert or --follow-key: {error}") from None


class Source:
    """One process's connection to the source, with failover between its members."""

    def __init__(self, config: ActorConfig) -> None:
        self._config = config
        self._token = ""
        self._login_lock = asyncio.Lock()
        secure = bool(config.follow_cacert or config.follow_cert)
        self._upstream = Upstream(
            [Endpoint.parse(text, secure=secure) for text in config.follow],
            lambda *_, **__: None,  # every caller gets the reason, and retries are frequent
            partial(tls_context, config),
            dial_seconds=DIAL_SECONDS,
            keepalive=(10.0, CALL_SECONDS),
        )

    async def _start(
        self, method: str, headers: Sequence[Header], limit: int = BUFFER_BYTES
    ) -> Responses:
        found: asyncio.Future[GrpcClientConnection | None] = asyncio.Future()
        self._upstream.connected(lambda one: None if found.done() else found.set_result(one))
        connection = await found
        if connection is None:
            text = f"the source is unreachable: {self._upstream.error}"
            raise UnreachableError(text, Code.UNAVAILABLE)
        return Responses(connection, method, headers, limit)

    async def _unary(self, method: str, data: bytes, headers: Sequence[Header]) -> bytes:
        with closing(await self._start(method, headers)) as responses:
            responses.call.send(data, last=True)
            message = await responses.next()
            if message is None:
                raise SourceError("the source ended a call without a response", Code.UNAVAILABLE)
            await responses.next()  # the status
            return message

    async def forward(self, method: str, data: bytes, token: str = "") -> bytes:
        """Send a client's request with the client's token. Raises SourceError."""
        headers = (PROXIED, (b"token", token.encode())) if token else (PROXIED,)
        return await self._unary(method, data, headers)

    # --- with the migration's credentials ---------------------------------------------------------

    def _credentials(self) -> tuple[Header, ...]:
        return ((b"token", self._token.encode()),) if self._token else ()

    async def _log_in(self, stale: str) -> None:
        async with self._login_lock:
            if self._token != stale:
                return
            password = read_password(self._config.follow_password_file)
            login = pb.AuthenticateRequest(name=self._config.follow_user, password=password)
            try:
                data = await self._unary("Auth/Authenticate", login.SerializeToString(), ())
                self._token = parse(pb.AuthenticateResponse, data).token
            except SourceError as error:
                if error.text != errors.AUTH_NOT_ENABLED.text:
                    raise
                self._token = ""

    async def request(
        self, method: str, request: Message, kind: type[M], seconds: float = CALL_SECONDS
    ) -> M:
        """Make a unary call, and log in if the source asks for it. Raises SourceError."""
        data, token = request.SerializeToString(), self._token
        try:
            async with asyncio.timeout(seconds):
                try:
                    return parse(kind, await self._unary(method, data, self._credentials()))
                except SourceError as error:
                    if not (self._config.follow_user and error.text in _NEEDS_LOGIN):
                        raise
                await self._log_in(token)
                return parse(kind, await self._unary(method, data, self._credentials()))
        except TimeoutError:
            text = f"the source did not answer {method} within {seconds:g} s"
            raise SourceError(text, Code.UNAVAILABLE) from None

    async def open(self, method: str, request: Message, limit: int = BUFFER_BYTES) -> Responses:
        """Start a streaming call, which ends if its member loses the leader. Raises SourceError."""
        await self.revision()  # logs in if necessary
        responses = await self._start(method, (NEEDS_LEADER, *self._credentials()), limit)
        responses.call.send(request.SerializeToString(), last=method != "Watch/Watch")
        return responses

    async def revision(self, at: int = 0) -> pb.ResponseHeader:
        """Return the header of a linearizable read at the revision `at`. Raises SourceError."""
        request = pb.RangeRequest(key=PROBE_KEY, count_only=True, revision=at)
        return (await self.request("KV/Range", request, pb.RangeResponse)).header

    async def position(self, seconds: float = CALL_SECONDS) -> Position:
        """Return the source's revision and auth state, linearizably. Raises SourceError."""
        kind = pb.AuthStatusResponse
        status = await self.request("Auth/AuthStatus", pb.AuthStatusRequest(), kind, seconds)
        header, auth = status.header, 2 * status.authRevision + status.enabled
        return Position(header.revision, auth, header.member_id, header.cluster_id)
