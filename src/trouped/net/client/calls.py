"""Awaitable calls on one connection. They carry no credentials but those in their `headers`.

A `method` is the name of an RPC's descriptor, such as "KV/Put".
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from google.protobuf.message import DecodeError, Message

from trouped.kv.errors import Code
from trouped.net.client.errors import CallError, DeadlineError
from trouped.net.grpc.client import GrpcClientConnection, Header
from trouped.net.grpc.rpcs import RPCS

BUFFER_BYTES: Final = 8 << 20
NEEDS_LEADER: Final = (b"hasleader", b"true")
"""The header with which a stream ends, rather than stays silent, if its member has no leader."""
_NO_RESPONSE: Final = "the server ended a call without a response"


class Responses:
    """Starts a call, sends its only request, and queues its responses."""

    def __init__(
        self,
        connection: GrpcClientConnection,
        method: str,
        data: bytes,
        headers: Sequence[Header] = (),
        limit: int = BUFFER_BYTES,
    ) -> None:
        """The server is paused while more than `limit` bytes are unread."""
        self.connection = connection
        self._messages: deque[bytes] = deque()
        self._bytes = 0
        self._limit = limit
        self._status: tuple[int, str] | None = None
        self._arrived = asyncio.Event()
        rpc = RPCS[method]
        self.is_open = rpc.signature.streams_requests
        """Whether the call is not half-closed. grpc-proxy would cancel a stream that is."""
        self._call = connection.call(rpc.path, self, headers)
        self._call.send(data, last=not self.is_open)

    def __len__(self) -> int:
        return len(self._messages)

    @property
    def received_bytes(self) -> int:
        """How much has arrived, including parts of responses."""
        return self._call.received_bytes

    def send(self, data: bytes) -> None:
        """Send a further request on a stream."""
        self._call.send(data)

    def limit_messages(self, bytes_max: int) -> None:
        """See `ClientCall.limit_messages`."""
        self._call.limit_messages(bytes_max)

    def limit_unread(self, limit: int) -> None:
        """Replace the `limit` with which the call began. Queued responses are kept."""
        self._limit = limit
        self._call.reading = self._bytes < limit

    def on_message(self, message: bytes) -> None:
        """Queue a response."""
        self._messages.append(message)
        self._bytes += len(message)
        self._call.reading = self._bytes < self._limit
        self._arrived.set()

    def on_end(self, code: int, text: str) -> None:
        """Note the call's final status."""
        self._status = code, text
        self._arrived.set()

    async def next(self) -> bytes | None:
        """Return the next response, or None after the last. Raises CallError."""
        while not self._messages:
            if self._status is not None:
                code, text = self._status
                if code != Code.OK:
                    raise CallError(text, code)
                return None
            self._arrived.clear()
            await self._arrived.wait()
        message = self._messages.popleft()
        self._bytes -= len(message)
        self._call.reading = self._bytes < self._limit
        return message

    def close(self) -> None:
        """Cancel the call, unless it has ended."""
        self._call.cancel()


def parse[M: Message](kind: type[M], data: bytes | None) -> M:
    """Parse what `Responses.next` has returned. Raises CallError."""
    if data is None:
        raise CallError(_NO_RESPONSE, Code.UNAVAILABLE)
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise CallError(f"failed to unmarshal a response: {error}", Code.INTERNAL) from None


async def unary(
    connection: GrpcClientConnection, method: str, data: bytes, headers: Sequence[Header] = ()
) -> bytes:
    """Return a call's only response, or the first of an open stream. Raises CallError."""
    with closing(Responses(connection, method, data, headers)) as responses:
        message = await responses.next()
        if message is None:
            raise CallError(_NO_RESPONSE, Code.UNAVAILABLE)
        if not responses.is_open and await responses.next() is not None:
            raise CallError("expected one response, received several", Code.INTERNAL)
        return message


async def unary_within(
    connection: GrpcClientConnection, method: str, request: Message, seconds: float
) -> bytes:
    """Make a call with a deadline, which the server is told as well. Raises CallError."""
    deadline = (b"grpc-timeout", b"%dm" % round(seconds * 1000))
    try:
        async with asyncio.timeout(seconds):
            return await unary(connection, method, request.SerializeToString(), (deadline,))
    except TimeoutError:
        raise DeadlineError from None
