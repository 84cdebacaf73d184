"""The load generator for the v2 API: HTTP/1.1 on raw sockets, without the cost of an event loop.

HTTP/1.1 allows one request at a time per connection, so there is one keep-alive connection per
request in flight. Requests are built before the measurement starts.

A response counts as complete when it ends with a closing brace and a newline, as every v2 body
does. A chunked response would end differently. Values must therefore be short enough for the server
to send a Content-Length instead, which etcd does up to 2 KiB.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import math
import os
import random
import select
import socket
import time
from collections.abc import Iterator
from typing import Final

from benchmarks.clients.payloads import V2_FILL, V2_GET, V2_OPS
from benchmarks.load.grpc_load import Record
from benchmarks.load.latency import LoadResult
from benchmarks.load.window import Window

DRAIN_SECONDS: Final = 30.0
_READ_BYTES: Final = 65536
_END: Final = b"}\n"
_GOOD: Final = (b"HTTP/1.1 200", b"HTTP/1.1 201")
_LETTERS: Final = b"abcdefghijklmnopqrstuvwxyz0123456789"


def requests(
    op: str, *, authority: str, keys: int, value_bytes: int = 256, seed: int = 1
) -> Iterator[bytes]:
    """Return an endless iterator of v2 requests for `op`, over `keys` keys in one directory.

    V2_FILL puts the keys in order, and then starts over. The other operations choose random keys,
    with replacement. Raises ValueError for an operation that is not in V2_OPS.
    """
    if op not in V2_OPS:
        raise ValueError(f"unknown operation {op!r}")
    method, rest = b"GET", b"Host: %b\r\n" % authority.encode()
    body = b""
    if op != V2_GET:
        method = b"PUT"
        body = b"value=" + bytes(random.Random(0).choices(_LETTERS, k=value_bytes))
        rest += b"Content-Type: application/x-www-form-urlencoded\r\n"
        rest += b"Content-Length: %d\r\n" % len(body)
    made = [
        b"%b /v2/keys/benchmark/%010d HTTP/1.1\r\n%b\r\n%b" % (method, number, rest, body)
        for number in range(keys)
    ]
    if op == V2_FILL:
        return itertools.cycle(made)
    return itertools.cycle(random.Random(seed).choices(made, k=max(keys, 10_000)))


class V2Load:
    """A closed-loop v2 load: each connection sends a request as soon as it has a response."""

    def __init__(self, endpoint: str, source: Iterator[bytes], in_flight: int) -> None:
        """Open `in_flight` connections to `endpoint`. Raises OSError."""
        host, _, port = endpoint.rpartition(":")
        self.record = Record()
        self.left = math.inf
        """How many requests may still be sent."""
        self._source = source
        self._poller = select.epoll()
        self._links: dict[int, socket.socket] = {}
        self._due: dict[int, float] = {}  # of the requests in flight
        self._parts: dict[int, bytes] = {}  # of partially received responses
        for _ in range(in_flight):
            link = socket.create_connection((host, int(port)))
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._links[link.fileno()] = link
            self._poller.register(link.fileno(), select.EPOLLIN)

    @property
    def in_flight(self) -> int:
        """The number of requests that have been sent and not yet answered."""
        return len(self._due)

    def begin(self) -> None:
        """Send the first request of each connection."""
        for descriptor in self._links:
            self._ask(descriptor, time.monotonic())

    def run(self, until: float = math.inf) -> None:
        """Run the load until time.monotonic() reaches `until`, or no request is in flight."""
        due, parts, record = self._due, self._parts, self.record
        now, read, answered = time.monotonic, os.read, record.latencies.append
        while due and (moment := now()) < until:
            wait = until - moment if until < math.inf else None
            for descriptor, _ in self._poller.poll(wait):
                try:
                    data = read(descriptor, _READ_BYTES)
                except ConnectionError:
                    data = b""
                if parts or not data.endswith(_END):
                    data = self._whole(descriptor, data)
                    if not data:
                        continue
                moment = now()
                if data.startswith(_GOOD):
                    record.due.append(due[descriptor])
                    answered(moment - due[descriptor])
                    record.response_bytes += len(data)
                else:
                    record.fail(_fault(data))
                self._ask(descriptor, moment)

    def _ask(self, descriptor: int, now: float) -> None:
        """Send the next request on a connection, unless the request limit has been reached."""
        if self.left <= 0:
            self._due.pop(descriptor, None)
            return
        self.left -= 1
        self._due[descriptor] = now
        os.write(descriptor, next(self._source))

    def _whole(self, descriptor: int, data: bytes) -> bytes:
        """Add `data` to a connection's partial response, and return the response if complete.

        Returns empty bytes if the response is still incomplete, or if the connection was closed.
        """
        if not data:
            self._poller.unregister(descriptor)
            if self._due.pop(descriptor, None) is not None:
                self.record.fail("connection lost")
            return b""
        data = self._parts.pop(descriptor, b"") + data
        if data.endswith(_END):
            return data
        self._parts[descriptor] = data
        return b""

    def close(self) -> None:
        """Close all connections."""
        self._poller.close()
        for link in self._links.values():
            link.close()


def _fault(answer: bytes) -> str:
    """Format the status line and body of an HTTP error response."""
    head, _, body = answer.decode("latin-1").partition("\r\n\r\n")
    return " ".join((head.splitlines()[0], body.strip()))


def run(options: argparse.Namespace) -> LoadResult:
    """Run one v2 load: connect, warm up, measure, and wait for the last responses.

    Raises OSError if a connection cannot be opened.
    """
    source = requests(
        options.op,
        authority=options.endpoint,
        keys=options.keys,
        value_bytes=options.value_bytes,
        seed=options.seed,
    )
    load = V2Load(options.endpoint, source, options.in_flight)
    gc.collect()
    gc.freeze()
    gc.disable()  # a collection in the middle would be counted as the server's latency
    warmed_up = 0
    if options.count is None:
        load.begin()
        load.run(time.monotonic() + options.warmup)
        warmed_up, load.record = len(load.record.latencies), Record()
        window = Window(options, warmed_up)
        load.run(window.started + options.seconds)
    else:
        load.left = options.count
        window = Window(options, warmed_up)
        load.begin()
        load.run()
    record = load.record
    window.close(record)
    load.left = 0
    load.run(time.monotonic() + DRAIN_SECONDS)
    if load.in_flight:
        record.errors["unanswered"] = load.in_flight
    load.close()
    return window.result(record)
