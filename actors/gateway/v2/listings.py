"""Builds large v2 API responses (directory listings) in short steps, between other requests.

Only as many listings are read at a time as there are free database connections, and at most
WAITING_MAX are queued. The v2 store keeps no old versions of its keys, so a listing must be read in
a single transaction. The whole response is built in memory before it is sent, so that a slow client
cannot keep that transaction open.

The responses that are being built or sent may take BYTES_MAX of memory in total, and a listing that
would exceed this limit is refused, unless responses that clients have stopped reading can be
dropped to make room. No listing starts while the SQLite WAL is waiting to be reset,
because an open transaction would prevent the reset (actors/shared/sqlite_wal_reset.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Any, Final

from trouped.actors.shared.sqlite_wal_reset import ListingGate
from trouped.api.v2.keys import JSON
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, RESPONSE_TOO_LARGE, Status
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.net.containment import contain
from trouped.net.http.messages import Request, Response
from trouped.storage.read.reader import Reader
from trouped.storage.read.v2_scan import TreeScan, Write

RUNNING_MAX: Final = 1000
WAITING_MAX: Final = 100_000
BYTES_MAX: Final = 512 << 20
PIECE_BYTES: Final = 256 << 10
STALLED_SECONDS: Final = 5.0
"""A client that has read nothing for this long loses its response if another needs the memory."""
GATE_POLL_SECONDS: Final = 0.02
Found = Callable[[int], bytes]
Refused = Callable[[V2Error, int], None]


class V2Listings:
    """Builds one gateway's large v2 directory listings, one short step per event-loop iteration."""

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
        self._bytes = 0  # held by all responses that are being built or sent
        self._senders: set[_BodySender] = set()

    def start(
        self, request: Request, floor: int, write: Write, found: Found, refused: Refused
    ) -> None:
        """Start to build a directory listing from a state whose applied index is at least `floor`.

        `found(index)` returns the HTTP header lines of the response. `refused(error, index)` is
        called if the listing fails.
        """
        if len(self._waiting) >= WAITING_MAX:
            refused(_failure(REQUEST_TOO_MANY_REQUESTS), 0)
            return
        queue = self._jobs if len(self._jobs) < RUNNING_MAX else self._waiting
        queue.append((request, self._reader.scan_tree(floor, write), found, refused))
        if queue is self._jobs and len(queue) == 1:
            self._soon(self._run_slice)

    def _run_slice(self) -> None:
        if self._gate.is_closed():
            reading = (position for position, job in enumerate(self._jobs) if job[1].in_transaction)
            position = next(reading, None)
            if position is None:
                self._later(GATE_POLL_SECONDS, self._run_slice)
                return
            self._jobs.rotate(-position)
        request, scan, found, refused = job = self._jobs.popleft()
        self._bytes -= len(scan.body)
        try:
            if request.closed:  # the client has disconnected
                scan.close()
            else:
                is_whole = scan.step()
                if len(scan.body) > PIECE_BYTES and not self._make_room(len(scan.body)):
                    scan.close()
                    alone = not self._bytes
                    refused(_failure(RESPONSE_TOO_LARGE if alone else REQUEST_TOO_MANY_REQUESTS), 0)
                elif is_whole:
                    self._send(request, found(scan.index), scan.body)
                else:
                    self._bytes += len(scan.body)
                    self._jobs.append(job)
        except V2Error as error:  # the node was deleted after the request was checked
            scan.close()
            refused(error, scan.index)
        except Exception as error:  # noqa: BLE001
            scan.close()
            contain(error)
            request.abort()
        if self._waiting and len(self._jobs) < RUNNING_MAX:
            self._jobs.append(self._waiting.popleft())
        if self._jobs:
            self._soon(self._run_slice)

    def _make_room(self, size: int) -> bool:
        """Return whether `size` more bytes fit, after dropping stalled responses if necessary."""
        if size <= BYTES_MAX < self._bytes + size:
            cutoff = monotonic() - STALLED_SECONDS
            for sender in sorted(self._senders, key=lambda each: each.read_at):
                if sender.read_at <= cutoff and self._bytes + size > BYTES_MAX:
                    sender.abort()
        return self._bytes + size <= BYTES_MAX

    def _send(self, request: Request, lines: bytes, body: bytearray) -> None:
        if len(body) <= PIECE_BYTES or request.method == "HEAD":
            request.reply(Response(200, bytes(body), JSON, lines=lines))
            return
        self._bytes += len(body)

        def on_done() -> None:
            self._bytes -= len(body)
            self._senders.remove(sender)

        request.begin(Response(200, content_type=JSON, lines=lines))
        sender = _BodySender(request, body, on_done)
        self._senders.add(sender)
        sender.send_more()


class _BodySender:
    """Sends a complete response in pieces, as fast as its client reads."""

    def __init__(self, request: Request, body: bytearray, on_done: Callable[[], None]) -> None:
        """`on_done()` is called once, when the body has been sent or is no longer needed."""
        self._request = request
        self._body = memoryview(body)
        self._sent = 0
        self._on_done = on_done
        self.read_at = monotonic()
        request.on_close = on_done

    def abort(self) -> None:
        """Drop the rest of the response, so that the client sees it break off."""
        request = self._request
        request.on_close = request.on_writable = None
        request.abort()
        self._on_done()

    def send_more(self) -> None:
        """Send pieces until the client's buffer is full, and go on when it has room again."""
        request, self.read_at = self._request, monotonic()
        request.on_writable = None
        while self._sent < len(self._body):
            if not request.writable:
                request.on_writable = self.send_more
                return
            piece = self._body[self._sent : self._sent + PIECE_BYTES]
            self._sent += len(piece)
            request.write(bytes(piece))
        request.on_close = None
        request.end()
        self._on_done()


def _failure(status: Status) -> V2Error:
    return V2Error(V2Code.RAFT_INTERNAL, status.text.encode())
