"""A small gRPC client for benchmarks that must read responses, over one HTTP/2 connection.

This client is slower than the load generator's (load/grpc_load.py), which only counts responses.
Each call has a callback, which receives every response message and the time at which it was read.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeAlias

from google.protobuf.message import Message
from ngh2.events import DataReceived, ResponseReceived, StreamClosed, TrailersReceived

from benchmarks.clients.connection import Http2Connection
from benchmarks.clients.payloads import GRPC_PREFIX, frame, headers

Answered: TypeAlias = Callable[[bytes, float], None]
_STATUS: Final = b"grpc-status"


class CallsError(Exception):
    """A call ended with a status other than OK, or the connection was lost."""


class Calls(Http2Connection):
    """One HTTP/2 connection that carries gRPC calls. `error` holds its failure, or None."""

    def __init__(self, authority: str) -> None:
        super().__init__()
        self.error: CallsError | None = None
        self._authority = authority
        self._answered: dict[int, Answered] = {}
        self._rest: dict[int, bytearray] = {}

    def connection_lost(self, exc: Exception | None) -> None:
        """Record an error, unless this side closed the connection."""
        if not self.closing:
            self.error = self.error or CallsError(f"connection lost: {exc}")

    def open(self, path: str, answered: Answered) -> int:
        """Queue the start of a gRPC call and return its stream id.

        `flush` sends the queued data.
        """
        stream: int = self.engine.send_request(headers(path, self._authority))
        self._answered[stream] = answered
        self._rest[stream] = bytearray()
        return stream

    def send(self, stream: int, message: Message, *, end: bool = False) -> None:
        """Queue a request message on the call with id `stream`. `flush` sends the queued data."""
        self.engine.send_data(stream, frame(message.SerializeToString()), end_stream=end)

    def unary(self, path: str, message: Message, answered: Answered) -> None:
        """Queue a unary gRPC call, whose response is passed to `answered`."""
        self.send(self.open(path, answered), message, end=True)

    def data_received(self, data: bytes) -> None:
        """Pass received messages to their callbacks, and forget calls that have ended."""
        self.engine.receive_data(data)
        now = time.monotonic()
        for event in self.engine.events():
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
        whole = self._rest[stream]
        whole += data
        answered = self._answered[stream]
        place = 0
        while len(whole) - place >= GRPC_PREFIX.size:
            begin = place + GRPC_PREFIX.size
            end = begin + GRPC_PREFIX.unpack_from(whole, place)[1]
            if end > len(whole):
                break
            answered(bytes(whole[begin:end]), now)
            place = end
        del whole[:place]

    def _look(self, fields: dict[bytes, bytes]) -> None:
        status = fields.get(_STATUS, b"0")
        if status != b"0":
            text = fields.get(b"grpc-message", b"").decode()
            self.error = CallsError(f"{status.decode()} {text}".strip())


async def connect(endpoint: str, count: int) -> list[Calls]:
    """Open `count` connections to `endpoint`."""
    return [await Calls(endpoint).connect(endpoint) for _ in range(count)]


def check(connections: list[Calls]) -> None:
    """Raise the CallsError of the first connection that has one."""
    for each in connections:
        if each.error is not None:
            raise each.error
