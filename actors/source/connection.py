"""Calls on one connection to a server at the --follow address, whichever cluster that is.

Only client.py and verification.py use a Connection. Everything else uses `client.Source`, which
knows that the server is the source.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from trouped.base.actor_config import ActorConfig
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv import errors
from trouped.kv.errors import Code
from trouped.net.grpc.client import GrpcClientConnection, Header
from trouped.net.tls.certificates import CertificateError, make_client_context

M = TypeVar("M", bound=Message)

CALL_SECONDS: Final = 5.0
LOGIN_PAUSE_SECONDS: Final = 2.0
"""The pause after a refused login, each of which costs the source a bcrypt comparison."""
BUFFER_BYTES: Final = 8 << 20
PROBE_KEY: Final = b"\0"
PROXIED: Final = (b"grpcgateway-accept", b"*/*")
"""The header with which a source does not take our certificate's Common Name for the caller."""
NEEDS_LEADER: Final = (b"hasleader", b"true")
OPEN_STREAMS: Final = ("Watch/Watch", "Lease/LeaseKeepAlive")
"""The calls that are not half-closed, because grpc-proxy would cancel them."""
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
    """No server is known to be the source, so the request was not sent."""


class DivergedError(UnreachableError):
    """The source no longer has the history that was copied, so the migration must end."""


class Responses:
    """The responses of one call. The source is paused while more than `limit` bytes are unread."""

    def __init__(
        self, connection: GrpcClientConnection, method: str, headers: Sequence[Header], limit: int
    ) -> None:
        self.connection = connection
        self._messages: deque[bytes] = deque()
        self._bytes = 0
        self._limit = limit
        self._status: tuple[int, str] | None = None
        self._arrived = asyncio.Event()
        path = method if method.startswith("/") else f"/etcdserverpb.{method}"
        self.call = connection.call(path.encode(), self, headers)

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


def credentials_problem(config: ActorConfig) -> str:
    """Return why the files of the --follow flags cannot be used, or "" if they can."""
    try:
        if config.follow_user:
            read_password(config.follow_password_file)
        if config.follow_cacert or config.follow_cert:
            tls_context(config)
    except (SourceError, OSError) as error:
        return str(error)
    return ""


class Connection:
    """A gRPC connection, and the migration's token for it.

    A token is never carried over to another connection. It names a Raft index, for which an etcd
    that was restored in the meantime would wait.
    """

    def __init__(self, grpc: GrpcClientConnection, config: ActorConfig) -> None:
        self.grpc = grpc
        self._config = config
        self._token = ""
        self._login_lock = asyncio.Lock()
        self._refusal: tuple[float, SourceError] | None = None

    def start(
        self, method: str, data: bytes, headers: Sequence[Header], limit: int = BUFFER_BYTES
    ) -> Responses:
        """Start a call, and send its only request."""
        responses = Responses(self.grpc, method, headers, limit)
        responses.call.send(data, last=method not in OPEN_STREAMS)
        return responses

    async def unary(self, method: str, data: bytes, headers: Sequence[Header] = ()) -> bytes:
        """Make a call without the migration's token. Raises SourceError."""
        with closing(self.start(method, data, headers)) as responses:
            message = await responses.next()
            if message is None:
                raise SourceError("the source ended a call without a response", Code.UNAVAILABLE)
            if method not in OPEN_STREAMS:
                await responses.next()  # the status
            return message

    def credentials(self) -> tuple[Header, ...]:
        """Return the headers with the migration's token."""
        return ((b"token", self._token.encode()),) if self._token else ()

    async def request(
        self, method: str, request: Message, kind: type[M], seconds: float = CALL_SECONDS
    ) -> M:
        """Make a unary call, and log in if the server asks for it. Raises SourceError."""
        data, token = request.SerializeToString(), self._token
        try:
            async with asyncio.timeout(seconds):
                try:
                    return parse(kind, await self.unary(method, data, self.credentials()))
                except SourceError as error:
                    if not (self._config.follow_user and error.text in _NEEDS_LOGIN):
                        raise
                await self._log_in(token)
                return parse(kind, await self.unary(method, data, self.credentials()))
        except TimeoutError:
            text = f"the source did not answer {method} within {seconds:g} s"
            raise SourceError(text, Code.UNAVAILABLE) from None

    async def read(self, at: int = 0) -> pb.ResponseHeader:
        """Return the header of a linearizable read at the revision `at`. Raises SourceError."""
        return (await self.request("KV/Range", probe(at), pb.RangeResponse)).header

    async def _log_in(self, stale: str) -> None:
        now = asyncio.get_running_loop().time
        async with self._login_lock:
            if self._token != stale:
                return
            if self._refusal is not None and now() < self._refusal[0]:
                raise SourceError(self._refusal[1].text, self._refusal[1].code)
            password = read_password(self._config.follow_password_file)
            login = pb.AuthenticateRequest(name=self._config.follow_user, password=password)
            try:
                data = await self.unary("Auth/Authenticate", login.SerializeToString())
                self._token = parse(pb.AuthenticateResponse, data).token
            except SourceError as error:
                if error.text == errors.AUTH_FAILED.text:
                    self._refusal = now() + LOGIN_PAUSE_SECONDS, error
                if error.text != errors.AUTH_NOT_ENABLED.text:
                    raise
                self._token = ""


def probe(at: int = 0) -> pb.RangeRequest:
    """Return the cheapest linearizable read."""
    return pb.RangeRequest(key=PROBE_KEY, count_only=True, revision=at)
