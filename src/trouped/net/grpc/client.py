"""A gRPC client connection to one server, built on asyncio and libnghttp2.

The caller receives a call's messages and final status through the callbacks of a `Receiver`, in the
event loop's thread.

1. A call ends exactly once, with a status code and a text. Normally the server sends them. If the
   connection is lost, the code is UNAVAILABLE, so that the caller can try another server.
2. Backpressure: while a call's `reading` is False, the server gets no more flow-control window for
   that call. Each stream has its own window; the connection's window is never the bottleneck.
3. Everything sent in one event-loop iteration is written together.
4. An unexpected exception in a receiver ends only that receiver's call (net/containment.py).
"""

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
from trouped.net.grpc.frames import PREFIX, FrameError, FrameReader
from trouped.net.tcp_keepalive import keep_alive

Header = tuple[bytes, bytes]

STREAM_WINDOW: Final = 1024 * 1024
CONNECTION_WINDOW: Final = 2**31 - 1
SEND_BYTES: Final = 256 * 1024  # taken from libnghttp2 at a time
STREAM_ID_MAX: Final = 2**31 * 3 // 4
"""A connection starts no calls beyond this stream id, well before HTTP/2's limit of 2**31 - 1."""
QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit on request bytes that the server has not read; above it, new calls are refused."""
_LOST: Final = "error reading from server: EOF"  # grpc-go's text


class Receiver(Protocol):
    """Receives the response messages and the final status of a client call."""

    def on_message(self, message: bytes) -> None:
        """Handle the next response message."""

    def on_end(self, code: int, text: str) -> None:
        """Handle the call's final status; no callback follows."""


class ClientCall:
    """One outgoing gRPC call. Messages sent after it has ended are dropped."""

    __slots__ = (
        "_connection",
        "_reading",
        "_unread",
        "ended",
        "reader",
        "received_bytes",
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
        self.received_bytes = 0
        self._reading = True
        self._unread = 0  # bytes received but not yet returned to the server's window

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Send a message. If it is the `last` one, also half-close the stream."""
        if not self.ended:
            data = PREFIX.pack(0, len(message)) + message
            self._connection.send(self.stream_id, data, last=last)

    def limit_messages(self, bytes_max: int) -> None:
        """Make a larger response end the call with RESOURCE_EXHAUSTED. Call this before any."""
        self.reader = FrameReader(bytes_max)

    def cancel(self) -> None:
        """Cancel the call, without notifying its receiver."""
        self.receiver = None
        if not self.ended:
            self.ended = True
            self._connection.cancel(self.stream_id)

    @property
    def reading(self) -> bool:
        """Whether the server may send more. Set it to False to apply backpressure."""
        return self._reading

    @reading.setter
    def reading(self, value: bool) -> None:
        self._reading = value
        if value and self._unread:
            unread, self._unread = self._unread, 0
            self._connection.acknowledge(self.stream_id, unread)

    def take(self, data: bytes) -> None:
        """Process DATA bytes from the server, and deliver the messages they complete."""
        self.received_bytes += len(data)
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
        """End the call and notify its receiver, at most once."""
        self.ended = True
        receiver, self.receiver = self.receiver, None
        if receiver is not None:
            try:
                receiver.on_end(code, text)
            except Exception as error:  # noqa: BLE001
                contain(error)


class GrpcClientConnection(asyncio.Protocol):
    """An HTTP/2 connection to a gRPC server. Once it is `lost`, no new call can be started."""

    def __init__(self, authority: str, *, scheme: str, message_bytes_max: int) -> None:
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
        self.heard = 0  # counts reads from the server, for keepalive
        self.calls_begun = 0
        self.lost = False

    @property
    def has_calls(self) -> bool:
        """Whether any call is open."""
        return bool(self._calls)

    async def greeted(self) -> None:
        """Wait for the server's HTTP/2 SETTINGS. Raises ConnectionError if it disconnects first."""
        if not self._is_greeted and not self.lost:
            self._greeting = asyncio.get_running_loop().create_future()
            await self._greeting
        if self.lost:
            raise ConnectionError("error reading server preface: EOF")

    def _wake_greeting_waiter(self) -> None:
        if self._greeting is not None and not self._greeting.done():
            self._greeting.set_result(None)

    # --- calls --------------------------------------------------------------------------------

    def call(self, path: bytes, receiver: Receiver, headers: Sequence[Header] = ()) -> ClientCall:
        """Start a call. Send its request messages with `ClientCall.send`."""
        if self.lost or self._engine.queued_body_size() > QUEUED_BYTES_MAX:
            refused = ClientCall(self, 0, receiver, self._limit)
            refused.ended = True  # it has no stream to send on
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
            self.lost = True  # open calls continue
        self._mark()
        return call

    def send(self, stream_id: int, data: bytes, *, last: bool) -> None:
        """Queue bytes on a stream, and half-close it if they are the `last`."""
        try:
            if data:
                self._engine.send_data(stream_id, data, end_stream=last)
            else:
                self._engine.end_stream(stream_id)
        except Http2Error:
            return  # the stream has ended, and its receiver is about to be notified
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
        """Return `size` bytes of flow-control window to the server."""
        try:
            self._engine.acknowledge_received_data(size, stream_id)
        except Http2Error:
            return
        self._mark()

    def ping(self) -> None:
        """Send an HTTP/2 PING."""
        try:
            self._engine.ping()
        except Http2Error:
            return
        self._mark()

    # --- asyncio ------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 connection preface."""
        self._transport = cast(asyncio.Transport, transport)
        keep_alive(transport)
        self._mark()

    def data_received(self, data: bytes) -> None:
        """Process bytes from the server."""
        self.heard += 1
        try:
            self._engine.receive_data(data)
            for event in self._engine.events():
                self._on_event(event)
            if not self._engine.can_send_request:
                # for example, the server does not speak HTTP/2; `_flush` closes it
                self.lost = True
        except Http2Error:
            self.close()
            return
        self._mark()

    def pause_writing(self) -> None:
        """Stop flushing while the socket's write buffer is full."""
        self._paused = True

    def resume_writing(self) -> None:
        """Resume flushing."""
        self._paused = False
        self._mark()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all open calls with UNAVAILABLE."""
        del exc
        self._transport = None
        self.lost = True
        self._wake_greeting_waiter()
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.end(Code.UNAVAILABLE, _LOST)

    def close(self) -> None:
        """Close the connection immediately."""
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
            self._wake_greeting_waiter()
            return
        if isinstance(event, GoAwayReceived):
            self.lost = True  # open calls continue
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
    """Return the gRPC code and text in response headers or trailers, or None if there are none."""
    code = fields.get(b"grpc-status")
    if code is not None:
        text = unquote(fields.get(b"grpc-message", b"").decode("latin-1"))
        return (int(code) if code.isdigit() and len(code) <= 2 else Code.UNKNOWN), text
    status = fields.get(b":status", b"200")
    if status == b"200":
        return None
    text = f"unexpected HTTP status code received from server: {status.decode('latin-1')}"
    return Code.UNAVAILABLE, text
