"""The load generator's gRPC client, which sends many concurrent requests at a low CPU cost.

It uses many HTTP/2 connections and streams, and no coroutine per request. A `Load` decides when
requests are sent, and a `LoadConnection` sends them. The connection parses responses and asks the
Load for new requests within one `data_received` call, so each socket read is followed by a single
write. HTTP/2 is handled by the ngh2 library, which the server also uses and which costs 3 us per
call.

Latency is measured from the moment a request was *due* to be sent, which avoids coordinated
omission. In a closed loop (a fixed number of requests in flight), a request is due when the
previous response arrives. In an open loop (a fixed request rate), it is due at its scheduled time,
so a one-second stall shows in every request that was due during that second.
"""

from __future__ import annotations

import asyncio
import math
import ssl
import time
from array import array
from collections.abc import Iterator, Sequence
from typing import Final

from ngh2.events import (
    DataReceived,
    GoAwayReceived,
    ResponseReceived,
    StreamClosed,
    TrailersReceived,
)

from benchmarks.clients.connection import Http2Connection
from benchmarks.clients.payloads import Headers, Request

_OK: Final = (b"grpc-status", b"0")
_TICK_SECONDS: Final = 0.001


class Record:
    """The outcomes of the requests that a load has completed.

    For each successful request, `due` holds the time at which it was due to be sent and `latencies`
    holds its latency, both in seconds. `errors` counts the failures by message.
    """

    __slots__ = ("due", "errors", "latencies", "response_bytes")

    def __init__(self) -> None:
        self.due: array[float] = array("d")
        self.latencies: array[float] = array("d")
        self.errors: dict[str, int] = {}
        self.response_bytes = 0

    def fail(self, why: str) -> None:
        """Count one request that was not answered with OK."""
        self.errors[why] = self.errors.get(why, 0) + 1


class Load:
    """The base class of a load, which feeds requests to a set of connections.

    The subclasses `ClosedLoop` and `OpenLoop` decide when each request is sent. Outcomes collect in
    `record`, which the caller replaces when the warm-up ends. At most `count` requests are sent, if
    `count` is given.
    """

    def __init__(self, requests: Iterator[Request], count: int | None = None) -> None:
        self.requests = requests
        self.record = Record()
        self.connections: list[LoadConnection] = []
        self.stopped = False
        self.drained = asyncio.Event()
        self._left = count

    @property
    def in_flight(self) -> int:
        """The number of requests that have been sent and not yet answered."""
        return sum(len(connection.open) for connection in self.connections)

    async def connect(
        self, endpoints: Sequence[str], count: int, tls: ssl.SSLContext | None = None
    ) -> None:
        """Open `count` connections, spread over `endpoints`. Raises OSError."""
        for number in range(count):
            endpoint = endpoints[number % len(endpoints)]
            self.connections.append(await LoadConnection(self).connect(endpoint, tls))

    def close(self) -> None:
        """Close all connections."""
        for connection in self.connections:
            connection.close()

    async def run(self, seconds: float | None = None) -> float:
        """Send requests for `seconds`, or else up to the limit, and close the connections.

        Returns the seconds until the last response. Raises AssertionError if a request failed.
        """
        began = time.monotonic()
        self.begin()
        if seconds is not None:
            await asyncio.sleep(seconds)
            self.stop()
        await self.drained.wait()
        took = time.monotonic() - began
        self.close()
        if self.record.errors:
            raise AssertionError(f"requests failed: {self.record.errors}")
        return took

    def begin(self) -> None:
        """Send the first requests. Call this once all connections are open."""
        raise NotImplementedError

    def answered(self, connection: LoadConnection, free: int, now: float) -> None:
        """Give `connection` its next requests, now that it has received `free` responses."""
        raise NotImplementedError

    def stop(self) -> None:
        """Stop sending requests. `drained` is set once all requests in flight are answered."""
        self.stopped = True
        self._look_if_drained()

    def take(self, wanted: int) -> int:
        """Reserve up to `wanted` requests from the load's request limit; return how many to send.

        Returns 0 once the load has stopped. Using up the limit stops the load.
        """
        if self._left is None:
            return 0 if self.stopped else wanted
        granted = 0 if self.stopped else min(wanted, self._left)
        self._left -= granted
        if not self._left:
            self.stopped = True
        return granted

    def lost(self, connection: LoadConnection) -> None:
        """Remove a lost connection, and count its calls in flight as errors."""
        for _ in connection.open:
            self.record.fail("connection lost")
        connection.open.clear()
        self.connections.remove(connection)
        if not self.connections:
            self.stopped = True
        self._look_if_drained()

    def _look_if_drained(self) -> None:
        if self.stopped and not self.in_flight:
            self.drained.set()


class ClosedLoop(Load):
    """Keeps a fixed number of requests in flight: each response triggers the next request."""

    def __init__(
        self, requests: Iterator[Request], in_flight: int, count: int | None = None
    ) -> None:
        super().__init__(requests, count)
        self._places = in_flight

    def begin(self) -> None:
        """Send the initial requests, spread evenly over the connections."""
        share, rest = divmod(self._places, len(self.connections))
        now = time.monotonic()
        for number, connection in enumerate(self.connections):
            for _ in range(self.take(share + (number < rest))):
                connection.send(now)
            connection.flush()

    def answered(self, connection: LoadConnection, free: int, now: float) -> None:
        """Send one new request on `connection` for each of the `free` responses just received."""
        send = connection.send
        for _ in range(self.take(free)):
            send(now)
        if self.stopped:
            self._look_if_drained()


class OpenLoop(Load):
    """A load that sends `rate` requests per second, with at most `in_flight` outstanding.

    If a request is due while `in_flight` requests are outstanding, it waits, and the wait counts as
    latency. Requests that were due before `stop` was called are still sent.
    """

    def __init__(
        self, requests: Iterator[Request], in_flight: int, rate: float, count: int | None = None
    ) -> None:
        super().__init__(requests, count)
        self._places = in_flight
        self._interval = 1 / rate
        self._next_due = 0.0
        self._end = math.inf
        self._turn = 0

    def begin(self) -> None:
        """Start sending requests at the scheduled rate."""
        self._next_due = time.monotonic()
        self._tick()

    def answered(self, connection: LoadConnection, free: int, now: float) -> None:
        """Send overdue requests on `connection`, whose responses have made room for more."""
        while self._next_due <= now and free and self._send(connection):
            free -= 1
        if self.stopped:
            self._look_if_drained()

    def stop(self) -> None:
        """Schedule no further requests. Requests that are already overdue are still sent."""
        self._end = time.monotonic()
        if self._next_due >= self._end or not self.connections:
            super().stop()

    def _send(self, connection: LoadConnection) -> bool:
        if self._next_due >= self._end:
            super().stop()
        if not self.take(1):
            return False
        connection.send(self._next_due)
        self._next_due += self._interval
        return True

    def _tick(self) -> None:
        if self.stopped:
            self._look_if_drained()
            return
        now = time.monotonic()
        touched = set()
        places = self._places - self.in_flight
        while self._next_due <= now and places > 0:
            connection = self.connections[self._turn % len(self.connections)]
            if not self._send(connection):
                break
            self._turn += 1
            places -= 1
            touched.add(connection)
        if self._next_due >= self._end:
            super().stop()
        for connection in touched:
            connection.flush()
        asyncio.get_running_loop().call_later(_TICK_SECONDS, self._tick)


class LoadConnection(Http2Connection):
    """One HTTP/2 connection of the load generator.

    `open` maps the stream id of each call in flight to the time at which the call was due to be
    sent.
    """

    def __init__(self, load: Load) -> None:
        super().__init__()
        self.open: dict[int, float] = {}
        self._load = load
        engine = self.engine
        self._receive = engine.receive_data
        self._events = engine.events
        self._send_request = engine.send_request
        self._send_data = engine.send_data
        self._requests = load.requests

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the lost connection to the Load, unless the Load closed it deliberately."""
        if not self.closing and self in self._load.connections:
            self._load.lost(self)

    def send(self, due: float) -> None:
        """Queue the next request of the load; `flush` sends it."""
        head, body = next(self._requests)
        stream_id = self._send_request(head)
        self._send_data(stream_id, body, end_stream=True)
        self.open[stream_id] = due

    def data_received(self, data: bytes) -> None:
        """Record the responses in `data`, then send the next requests in a single write."""
        self._receive(data)
        now = time.monotonic()
        record = self._load.record
        open_calls = self.open
        free = 0
        for event in self._events():
            kind = type(event)
            if kind is DataReceived:
                record.response_bytes += len(event.data)  # type: ignore[attr-defined]
            elif kind is TrailersReceived or kind is ResponseReceived:
                fields: Headers = event.headers  # type: ignore[attr-defined]
                if _OK in fields:
                    due = open_calls.pop(event.stream_id)  # type: ignore[attr-defined]
                    record.due.append(due)
                    record.latencies.append(now - due)
                    free += 1
                elif event.end_stream if isinstance(event, ResponseReceived) else True:
                    del open_calls[event.stream_id]  # type: ignore[attr-defined]
                    record.fail(_status_text(fields))
                    free += 1
            elif isinstance(event, StreamClosed):
                if open_calls.pop(event.stream_id, None) is not None:
                    record.fail(f"stream ended with HTTP/2 error {event.error_code}")
                    free += 1
            elif isinstance(event, GoAwayReceived):
                record.fail(f"GOAWAY {event.error_code} {event.debug_data!r}")
        if free:
            self._load.answered(self, free, now)
        self.flush()


def _status_text(fields: Headers) -> str:
    """Format the gRPC status code and message found in response headers or trailers."""
    found = dict(fields)
    code = found.get(b"grpc-status", b"none").decode()
    return f"{code} {found.get(b'grpc-message', b'').decode()}".strip()
