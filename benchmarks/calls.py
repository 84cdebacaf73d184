"""A small gRPC client for benchmarks that must read responses, over one HTTP/2 connection.

This client is slower than the load generator's (client.py), which only counts responses. Each call
has a callback, which receives every response message and the time at which the message was read.
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import Callable
from typing import Final, TypeAlias, cast

from google.protobuf.message import Message
from ngh2 import Configuration, Connection, Role
from ngh2.enums import Setting
from ngh2.events import DataReceived, ResponseReceived, StreamClosed, TrailersReceived

from benchmarks.payloads import frame, headers

Answered: TypeAlias = Callable[[bytes, float], None]
_PREFIX: Final = struct.Struct(">BI")
_STATUS: Final = b"grpc-status"


class CallsError(Exception):
    """A call ended with a status other than OK, or the connection was lost."""


class Calls(asyncio.Protocol):
    """One HTTP/2 connection that carries gRPC calls. `error` holds its failure, or None."""

    def __init__(self, authority: str) -> None:
        self.error: CallsError | None = None
        self.closing = False
        engine = Connection(Role.CLIENT, Configuration(peer_max_concurrent_streams=4096))
        engine.initiate_connection({Setting.INITIAL_WINDOW_SIZE: 4 << 20, Setting.ENABLE_PUSH: 0})
        engine.set_local_window_size(16 << 20)
        self._engine = engine
        self._authority = authority
        self._answered: dict[int, Answered] = {}
        self._rest: dict[int, bytes] = {}
        self._transport: asyncio.WriteTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 connection preface."""
        self._transport = cast("asyncio.WriteTransport", transport)  # uvloop's is no subclass
        self.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Record an error, unless this side closed the connection."""
        if not self.closing:
            self.error = self.error or CallsError(f"connection lost: {exc}")

    def close(self) -> None:
        """Close the connection."""
        self.closing = True
        if self._transport is not None:
            self._transport.close()

    def open(self, path: str, answered: Answered) -> int:
        """Queue the start of a gRPC call and return its stream id.

        `flush` sends the queued data.
        """
        stream: int = self._engine.send_request(headers(path, self._authority))
        self._answered[stream] = answered
        self._rest[stream] = b""
        return stream

    def send(self, stream: int, message: Message, *, end: bool = False) -> None:
        """Queue a request message on the call with id `stream`. `flush` sends the queued data."""
        self._engine.send_data(stream, frame(message.SerializeToString()), end_stream=end)

    def unary(self, path: str, message: Message, answered: Answered) -> None:
        """Queue a unary gRPC call, whose response is passed to `answered`."""
        self.send(self.open(path, answered), message, end=True)

    def flush(self) -> None:
        """Write the bytes that the HTTP/2 library has queued to the socket."""
        data = self._engine.data_to_send()
        if data and self._transport is not None:
            self._transport.write(data)

    def data_received(self, data: bytes) -> None:
        """Pass received messages to their callbacks, and forget calls that have ended."""
        self._engine.receive_data(data)
        now = time.monotonic()
        for event in self._engine.events():
            if isinstance(event, DataReceived):
                self._take(event.stream_id, event.data, now)
            elif isinstance(event, ResponseReceived | TrailersReceived):
                self._look(dict(event.headers))
            elif isinstance(event, StreamClosed):
                self._answered.pop(event.stream_id, None)
                self._rest.pop(event.stream_id, None)
                if event.error_code:
                    self.error = CallsError(f"stream ended with HTTP/2 error {event.error_code}")
        self.flush()

    def _take(self, stream: int, data: bytes, now: float) -> None:
        whole = self._rest[stream] + data
        answered = self._answered[stream]
        place = 0
        while len(whole) - place >= _PREFIX.size:
            begin = place + _PREFIX.size
            end = begin + _PREFIX.unpack_from(whole, place)[1]
            if end > len(whole):
                break
            answered(whole[begin:end], now)
            place = end
        self._rest[stream] = whole[place:]

    def _look(self, fields: dict[bytes, bytes]) -> None:
        status = fields.get(_STATUS, b"0")
        if status != b"0":
            text = fields.get(b"grpc-message", b"").decode()
            self.error = CallsError(f"{status.decode()} {text}".strip())


async def connect(endpoint: str, count: int) -> list[Calls]:
    """Open `count` connections to `endpoint`."""
    host, _, port = endpoint.rpartition(":")
    loop = asyncio.get_running_loop()
    made = []
    for _ in range(count):
        _, calls = await loop.create_connection(lambda: Calls(endpoint), host, int(port))
        made.append(calls)
    return made


def check(connections: list[Calls]) -> None:
    """Raise the CallsError of the first connection that has one."""
    for each in connections:
        if each.error is not None:
            raise each.error
