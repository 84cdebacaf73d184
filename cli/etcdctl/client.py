"""A small gRPC client of etcd's API, with login and failover.

A read is retried on another endpoint when its member is unavailable. A write is retried only after
an error that proves that the write was not applied. After any other error, such as a lost
connection, the write's outcome is unknown and the error is reported to the user.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, Self, TypeVar

from google.protobuf.message import DecodeError, Message

from trouped.cli.etcdctl.config import ClientConfig
from trouped.cli.etcdctl.dialer import DialError, dial, keep_alive
from trouped.cli.etcdctl.errors import BAD_CONNECTION, FAILED, CommandError
from trouped.cli.output import warn
from trouped.etcdpb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse
from trouped.kv import errors
from trouped.kv.errors import Code
from trouped.net.grpc.client import GrpcClientConnection, Header

M = TypeVar("M", bound=Message)
T = TypeVar("T")

DEADLINE_EXCEEDED: Final = "context deadline exceeded"
RETRY_SECONDS: Final = 0.1
STALE_TOKEN: Final = (errors.INVALID_AUTH_TOKEN.text, errors.AUTH_OLD_REVISION.text)


class RpcError(CommandError):
    """A call failed with a gRPC status. The message matches that of etcd's client."""

    def __init__(self, code: int, text: str) -> None:
        name = Code(code).name if code in list(Code) else f"CODE({code})"
        wrapped = f"rpc error: code = {name.title().replace('_', '')} desc = {text}"
        super().__init__(text if text.startswith("etcdserver: ") else wrapped)
        self.code = code
        self.text = text


class _Inbox:
    """Queues the responses and the final status of one gRPC call.

    The queue has no size limit. It stays short because its only consumer, `Client.stream`, awaits
    nothing else and so takes the responses as soon as they arrive.
    """

    def __init__(self) -> None:
        self.queue: asyncio.Queue[bytes | tuple[int, str]] = asyncio.Queue()

    def on_message(self, message: bytes) -> None:
        """Queue one serialized response of the call."""
        self.queue.put_nowait(message)

    def on_end(self, code: int, text: str) -> None:
        """Queue the gRPC status with which the call ended."""
        self.queue.put_nowait((code, text))


class Client:
    """A client that holds at most one connection and fails over between endpoints."""

    def __init__(self, config: ClientConfig) -> None:
        self.config = config
        self._endpoints = deque(config.endpoints)  # in order of preference
        self._connection: GrpcClientConnection | None = None
        self._keepalive: asyncio.Task[None] | None = None
        self._token = config.token

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.disconnect()

    async def connect(self) -> None:
        """Connect to an endpoint and log in, unless a connection is already open.

        Raises DialError, or RpcError if the login fails.
        """
        if self._connection is not None and not self._connection.lost:
            return
        config = self.config
        try:
            async with asyncio.timeout(config.dial_seconds + config.command_seconds):
                while not await self._try_to_connect():
                    await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError:
            self.disconnect()
            raise DialError("no member answered the login in time") from None

    async def _try_to_connect(self) -> bool:
        """Connect and log in once; return False if the member cannot serve a login right now."""
        self.disconnect()
        config = self.config
        endpoint, self._connection = await dial(config, self._endpoints, config.dial_seconds)
        self._endpoints.remove(endpoint)
        self._endpoints.append(endpoint)  # the next connection prefers the others
        self._keepalive = asyncio.create_task(keep_alive(config, self._connection))
        if config.user and config.password:
            self._token = ""
            login = AuthenticateRequest(name=config.user, password=config.password)
            try:
                response = await self._unary("Auth/Authenticate", login, AuthenticateResponse)
                self._token = response.token
            except RpcError as error:
                # scripts may pass --user even when auth is off
                if error.text != errors.AUTH_NOT_ENABLED.text:
                    self.disconnect()
                    if self.may_retry(error, is_read=True):
                        return False
                    raise
        return True

    def disconnect(self) -> None:
        """Close the connection, if there is one."""
        if self._keepalive is not None:
            self._keepalive.cancel()
        if self._connection is not None:
            self._connection.close()
        self._connection = self._keepalive = None

    def may_retry(self, error: RpcError, *, is_read: bool) -> bool:
        """Return whether retrying a request on a new connection is safe and may help."""
        if error.text in STALE_TOKEN:
            return bool(self.config.user)
        if error.text == errors.NOT_SUPPORTED_FOR_LEARNER.text:
            return len(self._endpoints) > 1
        return is_read and error.code == Code.UNAVAILABLE

    async def request(
        self, method: str, request: Message, response_type: type[M], *, is_read: bool
    ) -> M:
        """Make a unary call, with retries, within the command timeout. Raises CommandError."""
        last_failure: Exception | None = None
        try:
            async with asyncio.timeout(self.config.command_seconds):
                while True:
                    try:
                        await self.connect()
                        return await self._unary(method, request, response_type)
                    except DialError as error:
                        last_failure = error
                    except RpcError as error:
                        if not self.may_retry(error, is_read=is_read):
                            raise
                        last_failure = error
                    self.disconnect()
                    await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError:
            if last_failure is not None:
                warn(f"Warning: {last_failure}")
            raise CommandError(DEADLINE_EXCEEDED) from None

    async def _unary(self, method: str, request: Message, response_type: type[M]) -> M:
        responses = [each async for each in self.stream(method, request, response_type)]
        if len(responses) != 1:
            raise RpcError(Code.INTERNAL, f"expected one response, received {len(responses)}")
        return responses[0]

    async def stream(
        self,
        method: str,
        request: Message,
        response_type: type[M],
        *,
        headers: Sequence[Header] = (),
        half_close: bool = True,
    ) -> AsyncIterator[M]:
        """Send one request on the current connection and yield the responses. Raises RpcError."""
        assert self._connection is not None
        data, limit = request.SerializeToString(), self.config.request_bytes_max
        if len(data) > limit:
            text = f"trying to send message larger than max ({len(data)} vs. {limit})"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text)
        if self._token:
            headers = (*headers, (b"token", self._token.encode()))
        inbox = _Inbox()
        path = method if method.startswith("/") else f"/etcdserverpb.{method}"
        call = self._connection.call(path.encode(), inbox, headers)
        call.send(data, last=half_close)
        while isinstance(received := await inbox.queue.get(), bytes):
            try:
                response = response_type.FromString(received)
            except DecodeError as error:
                raise RpcError(Code.INTERNAL, f"failed to unmarshal a response: {error}") from None
            yield response
        if received[0] != Code.OK:
            raise RpcError(*received)


def with_client(config: ClientConfig, work: Callable[[Client], Awaitable[T]]) -> T:
    """Connect a client and return the result of `work(client)`.

    Raises CommandError, with the exit code that etcdctl uses for the same failure.
    """

    async def run() -> T:
        with Client(config) as client:
            try:
                await client.connect()
            except DialError as error:
                warn(f"Warning: {error}")
                raise CommandError(
                    DEADLINE_EXCEEDED, BAD_CONNECTION if config.user else FAILED
                ) from None
            except RpcError as error:
                raise CommandError(str(error), BAD_CONNECTION) from None
            return await work(client)

    return asyncio.run(run())
