"""Long answers of the v2 API, put together in slices: they hold up nobody else.

A few are read at a time, as connections allow; the others wait, at most WAITING_MAX of them. The
tree has no older state to go on with, so an answer is whole before it leaves, and a client that
reads slowly holds up no transaction. All that are being put together or read take BYTES_MAX at
most: which would pass that is refused. None starts while the SQLite WAL waits to be reset
(actors/shared/sqlite_wal_reset.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from trouped.actors.shared.sqlite_wal_reset import ListingGate
from trouped.api.v2.keys import JSON
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, RESPONSE_TOO_LARGE, Status
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.net.containment import contain
from trouped.net.http.http1 import Request, Response
from trouped.storage.read.reader import Reader
from trouped.storage.read.v2_scan import TreeScan, Write

RUNNING_MAX: Final = 1000
WAITING_MAX: Final = 100_000
BYTES_MAX: Final = 512 << 20
PIECE_BYTES: Final = 256 << 10
GATE_POLL_SECONDS: Final = 0.02
Found = Callable[[int], bytes]
Refused = Callable[[V2Error, int], None]


class V2Listings:
    """All long answers of one gateway; a slice of one of them each turn of the loop."""

    def __init__(
        self,
        reader: Reader,
        soon: Callable[[Callable[[], None]], Any],
        later: Callable[[float, Callable[[], None]], Any],
        gate: ListingGate,
    ) -> None:
        self._later = later
        self._gate = gate
        self._reader = reader
        self._soon = soon
        self._jobs: deque[tuple[Request, TreeScan, Found, Refused]] = deque()
        self._waiting: deque[tuple[Request, TreeScan, Found, Refused]] = deque()
        self._bytes = 0  # of all answers, as far as they are there and nobody has read them

    def start(
        self, request: Request, floor: int, write: Write, found: Found, refused: Refused
    ) -> None:
        """Read a state that has applied the index `floor`; `found(index)` heads the answer."""
        if len(self._waiting) >= WAITING_MAX:
            refused(_failure(REQUEST_TOO_MANY_REQUESTS), 0)
            return
        queue = self._jobs if len(self._jobs) < RUNNING_MAX else self._waiting
        queue.append((request, self._reader.scan_tree(floor, write), found, refused))
        if queue is self._jobs and len(queue) == 1:
            self._soon(self._turn)

    def _turn(self) -> None:
        if self._gate.is_closed():
            reading = (place for place, job in enumerate(self._jobs) if job[1].in_transaction)
            place = next(reading, None)
            if place is None:
                self._later(GATE_POLL_SECONDS, self._turn)
                return
            self._jobs.rotate(-place)
        request, scan, found, refused = job = self._jobs.popleft()
        self._bytes -= len(scan.body)
        try:
            if request.closed:  # its client has gone
                scan.close()
            else:
                is_whole = scan.step()
                if len(scan.body) > PIECE_BYTES and self._bytes + len(scan.body) > BYTES_MAX:
                    scan.close()
                    alone = not self._bytes
                    refused(_failure(RESPONSE_TOO_LARGE if alone else REQUEST_TOO_MANY_REQUESTS), 0)
                elif is_whole:
                    self._send(request, found(scan.index), scan.body)
                else:
                    self._bytes += len(scan.body)
                    self._jobs.append(job)
        except V2Error as error:  # what was there when it was asked for is gone
            scan.close()
            refused(error, scan.index)
        except Exception as error:  # noqa: BLE001
            scan.close()
            contain(error)
            request.abort()
        if self._waiting and len(self._jobs) < RUNNING_MAX:
            self._jobs.append(self._waiting.popleft())
        if self._jobs:
            self._soon(self._turn)

    def _send(self, request: Request, lines: bytes, body: bytearray) -> None:
        if len(body) <= PIECE_BYTES or request.method == "HEAD":
            request.reply(Response(200, bytes(body), JSON, lines=lines))
            return
        self._bytes += len(body)

        def over() -> None:
            self._bytes -= len(body)

        request.begin(Response(200, content_type=JSON, lines=lines))
        _Leaving(request, body, over)


class _Leaving:
    """A whole answer on its way, as fast as its client reads."""

    def __init__(self, request: Request, body: bytearray, over: Callable[[], None]) -> None:
        """`over()` is called once: it has left, or its client has."""
        self._request = request
        self._body = memoryview(body)
        self._sent = 0
        self._over = over
        request.on_close = over
        self._go_on()

    def _go_on(self) -> None:
        request = self._request
        request.on_room = None
        while self._sent < len(self._body):
            if not request.writable:
                request.on_room = self._go_on
                return
            piece = self._body[self._sent : self._sent + PIECE_BYTES]
            self._sent += len(piece)
            request.write(bytes(piece))
        request.on_close = None
        request.end()
        self._over()


def _failure(status: Status) -> V2Error:
    return V2Error(V2Code.RAFT_INTERNAL, status.text.encode())
