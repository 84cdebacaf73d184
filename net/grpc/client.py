"""gRPC for a client: one connection to a server, by asyncio over the engine of net/http/http2.py.

Who makes a call gets its messages and its end by callbacks, in the loop's thread.

1. A call ends once, with a code and a text: the server's, or UNAVAILABLE when the connection is
   lost, for whoever asks to try another server.
2. What its reader has no room for is not read from the server either: `reading` is False until
   then. Each stream has a window of its own; that of the connection never is the narrower.
3. What is sent in one turn of the loop leaves as one piece.
4. An unexpected exception in a receiver ends that call alone (containment.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, Protocol, cast
from urllib.parse import unquote

from ngh2 import Configuration, Connection, Role
from ngh2.enums import Setting
from ngh2.events import (
    DataReceived,
    Event,
    GoAwayReceived,
    ResponseReceived,
    SettingsReceived,
    StreamClosed,
    TrailersReceived,
)
from ngh2.exceptions import NGH2Error as Http2Error

from trouped.kv.errors import Code
from trouped.net.containment import INTERNAL_ERROR, contain
from trouped.net.grpc.call import PREFIX
from trouped.net.grpc.frames import FrameError, FrameReader
from trouped.net.tcp_keepalive import keep_alive

Header = tuple[bytes, bytes]

STREAM_WINDOW: Final = 1024 * 1024
CONNECTION_WINDOW: Final = 2**31 - 1
SEND_BYTES: Final = 256 * 1024  # taken from the engine at a time
STREAM_ID_MAX: Final = 2**31 * 3 // 4
"""The last one is 2**31 - 1, a billion calls away: a connection takes no more before that."""
QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Requests that the server does not read; the next one is refused."""
MESSAGE_BYTES_MAX: Final = 2**31 - 1
_LOST: Final = "error reading from server: EOF"  # grpc-go's text


class Receiver(Protocol):
    """Who waits for what a call brings."""

    def on_message(self, message: bytes) -> None:
        """Take the next message."""

    def on_end(self, code: int, text: str) -> None:
        """Know that the call is over; nothing more comes."""


class ClientCall:
    """One call. What is sent after its end is dropped."""

    __slots__ = (
        "_connection",
        "_reading",
        "_unread",
        "ended",
        "reader",
        "receiver",
        "status",
        "stream_id",
    )

    def __init__(
        self, connection: GrpcClientConnection, stream_id: int, receiver: Receiver, limit: int
    ) -> None:
        self._connection = connection
        self.stream_id = stream_id
        self.receiver: Receiver | None = receiver
        self.reader = FrameReader(limit)
        self.status: tuple[int, str] | None = None
        self.ended = False
        self._reading = True
        self._unread = 0  # bytes that the server gets no window back for yet

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Send a message; the `last` one half-closes."""
        if not self.ended:
            data = PREFIX.pack(0, len(message)) + message
            self._connection.send(self.stream_id, data, last=last)

    def half_close(self) -> None:
        """Say that no more messages come."""
        if not self.ended:
            self._connection.send(self.stream_id, b"", last=True)

    def cancel(self) -> None:
        """End the call; its receiver is told nothing."""
        if not self.ended:
            self.ended = True
            self.receiver = None
            self._connection.cancel(self.stream_id)

    @property
    def reading(self) -> bool:
        """Whether messages are taken from the server; see rule 2."""
        return self._reading

    @reading.setter
    def reading(self, value: bool) -> None:
        self._reading = value
        if value and self._unread:
            unread, self._unread = self._unread, 0
            self._connection.acknowledge(self.stream_id, unread)

    def take(self, data: bytes) -> None:
        """Take bytes from the server."""
        if self._reading:
            self._connection.acknowledge(self.stream_id, len(data))
        else:
            self._unread += len(data)
        for flag, message in self.reader.feed(data):
            if flag:
                raise FrameError(Code.INTERNAL, "grpc: compressed flag set without an encoding")
            if self.receiver is not None:
                try:
                    self.receiver.on_message(message)
                except Exception as error:  # noqa: BLE001
                    contain(error)
                    self._connection.cancel(self.stream_id)
                    self.end(INTERNAL_ERROR.code, INTERNAL_ERROR.text)

    def end(self, code: int, text: str) -> None:
        """End the call and tell its receiver, once."""
        self.ended = True
        receiver, self.receiver = self.receiver, None
        if receiver is not None:
            try:
                receiver.on_end(code, text)
            except Exception as error:  # noqa: BLE001
                contain(error)


class GrpcClientConnection(asyncio.Protocol):
    """A connection to a server. It is `lost` when no new call can be made any more."""

    def __init__(
        self,
        authority: str,
        *,
        scheme: str = "http",
        message_bytes_max: int = MESSAGE_BYTES_MAX,
    ) -> None:
        engine = Connection(Role.CLIENT, Configuration(auto_window_update=False))
        engine.initiate_connection(
            {Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW, Setting.ENABLE_PUSH: 0}
        )
        engine.set_local_window_size(CONNECTION_WINDOW)
        self._engine = engine
        self._head: tuple[Header, ...] = (
            (b":method", b"POST"),
            (b":scheme", scheme.encode()),
            (b":authority", authority.encode()),
        )
        self._limit = message_bytes_max
        self._calls: dict[int, ClientCall] = {}
        self._transport: asyncio.Transport | None = None
        self._paused = False
        self._flushing = False
        self._greeting: asyncio.Future[None] | None = None
        self._is_greeted = False
        self.heard = 0  # how often the server has said something
        self.calls_begun = 0
        self.lost = False

    @property
    def has_calls(self) -> bool:
        """Whether any call is open."""
        return bool(self._calls)

    async def greeted(self) -> None:
        """Return when the server has answered in HTTP/2. Raises ConnectionError if it does not."""
        if not self._is_greeted and not self.lost:
            self._greeting = asyncio.get_running_loop().create_future()
            await self._greeting
        if self.lost:
            raise ConnectionError("error reading server preface: EOF")

    def _tell_greeted(self) -> None:
        if self._greeting is not None and not self._greeting.done():
            self._greeting.set_result(None)

    # --- calls --------------------------------------------------------------------------------

    def call(self, path: bytes, receiver: Receiver, headers: Sequence[Header] = ()) -> ClientCall:
        """Begin a call; its messages are sent by `send`."""
        if self.lost or self._engine.queued_body_size() > QUEUED_BYTES_MAX:
            refused = ClientCall(self, 0, receiver, self._limit)
            asyncio.get_running_loop().call_soon(refused.end, Code.UNAVAILABLE, _LOST)
            return refused
        fields = (
            *self._head,
            (b":path", path),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
            *headers,
        )
        stream_id = self._engine.send_request(fields)
        self.calls_begun += 1
        call = self._calls[stream_id] = ClientCall(self, stream_id, receiver, self._limit)
        if stream_id > STREAM_ID_MAX:
            self.lost = True  # what is open goes on
        self._mark()
        return call

    def send(self, stream_id: int, data: bytes, *, last: bool) -> None:
        """Send bytes of a call."""
        try:
            if data:
                self._engine.send_data(stream_id, data, end_stream=last)
            else:
                self._engine.end_stream(stream_id)
        except Http2Error:
            return  # it has ended, and that is under way
        self._mark()

    def cancel(self, stream_id: int) -> None:
        """Reset a stream."""
        self._calls.pop(stream_id, None)
        try:
            self._engine.reset_stream(stream_id)
        except Http2Error:
            return
        self._mark()

    def acknowledge(self, stream_id: int, size: int) -> None:
        """Give the server its window back."""
        try:
            self._engine.acknowledge_received_data(size, stream_id)
        except Http2Error:
            return
        self._mark()

    def ping(self) -> None:
        """Have the server say something."""
        try:
            self._engine.ping()
        except Http2Error:
            return
        self._mark()

    # --- asyncio ------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the preface."""
        self._transport = cast(asyncio.Transport, transport)
        keep_alive(transport)
        self._mark()

    def data_received(self, data: bytes) -> None:
        """Take bytes from the server."""
        self.heard += 1
        try:
            self._engine.receive_data(data)
            for event in self._engine.events():
                self._on_event(event)
            if not self._engine.can_send_request:
                self.lost = True  # what it says is no HTTP/2, maybe: `_flush` ends that
        except Http2Error:
            self.close()
            return
        self._mark()

    def pause_writing(self) -> None:
        """Take nothing from the engine while the server does not read."""
        self._paused = True

    def resume_writing(self) -> None:
        """Go on."""
        self._paused = False
        self._mark()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all calls."""
        del exc
        self._transport = None
        self.lost = True
        self._tell_greeted()
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.end(Code.UNAVAILABLE, _LOST)

    def close(self) -> None:
        """End the connection."""
        self.lost = True
        if self._transport is not None:
            self._transport.abort()

    def _mark(self) -> None:
        if not self._flushing and self._transport is not None:
            self._flushing = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        while not self._paused and self._transport is not None:
            try:
                data = self._engine.data_to_send(SEND_BYTES)
            except Http2Error:
                self.close()
                return
            if not data:
                break
            self._transport.write(data)
        if (self.lost and not self._calls) or not self._engine.want_read:
            self.close()

    # --- events -------------------------------------------------------------------------------

    def _on_event(self, event: Event) -> None:
        if isinstance(event, SettingsReceived):
            self._is_greeted = True
            self._tell_greeted()
            return
        if isinstance(event, GoAwayReceived):
            self.lost = True  # what is open goes on
            return
        call = self._calls.get(getattr(event, "stream_id", 0))
        if call is None:
            if isinstance(event, DataReceived) and event.data:
                self.acknowledge(event.stream_id, len(event.data))
            return
        if isinstance(event, DataReceived):
            try:
                call.take(event.data)
            except FrameError as error:
                self.cancel(call.stream_id)
                call.end(error.code, str(error))
        elif isinstance(event, ResponseReceived | TrailersReceived):
            call.status = _status(dict(event.headers)) or call.status
        elif isinstance(event, StreamClosed):
            del self._calls[event.stream_id]
            text = f"stream terminated by RST_STREAM with error code: {event.error_code}"
            call.end(*(call.status or (Code.UNAVAILABLE, text)))


def _status(fields: dict[bytes, bytes]) -> tuple[int, str] | None:
    """Return code and text that headers or trailers tell; None while there is none."""
    code = fields.get(b"grpc-status")
    if code is not None:
        text = unquote(fields.get(b"grpc-message", b"").decode("latin-1"))
        return (int(code) if code.isdigit() and len(code) <= 2 else Code.UNKNOWN), text
    status = fields.get(b":status", b"200")
    if status == b"200":
        return None
    text = f"unexpected HTTP status code received from server: {status.decode('latin-1')}"
    return Code.UNAVAILABLE, text
