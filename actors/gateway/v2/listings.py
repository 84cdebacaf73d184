"""Builds large v2 API responses (directory listings) in short steps, between other requests.

Only as many listings are read at a time as there are free database connections.
The v2 store keeps no old versions of its keys, so a listing must be read in
a single transaction. The whole response is built in memory before it is sent, so that a slow client
cannot keep that transaction open.

A listing waits for its turn while the memory for clients is full (list_queue.py). No listing
starts while the SQLite WAL is waiting to be reset, because an open transaction would prevent the
reset (actors/shared/sqlite_wal_reset.py).
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from trouped.actors.gateway.shared_account import SharedAccount
from trouped.actors.shared.sqlite_wal_reset import ListingGate
from trouped.api.v2.keys import JSON
from trouped.kv.errors import CORRUPT, Status
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.net.containment import contain
from trouped.net.http.messages import Request, Response
from trouped.storage.read.reader import Reader
from trouped.storage.read.v2_scan import TreeScan, Write

RUNNING_MAX: Final = 1000
ADVICE: Final = "list the subdirectories one by one, or give the member more memory"
GATE_POLL_SECONDS: Final = 0.02
Found = Callable[[int], bytes]
Refused = Callable[[V2Error, int], None]
_Job = tuple[Request, TreeScan, Found, Refused]


class V2Listings:
    """Builds one gateway's large v2 directory listings, in short steps."""

    def __init__(
        self,
        reader: Reader,
        soon: Callable[[Callable[[], None]], Any],
        later: Callable[[float, Callable[[], None]], Any],
        gate: ListingGate,
        memory: SharedAccount,
        may_send: Callable[[], bool],
    ) -> None:
        """`may_send()` returns whether the member still trusts its data."""
        self._may_send = may_send
        self._later = later
        self._gate = gate
        self._reader = reader
        self._soon = soon
        self._lists = memory.lists
        self._jobs: deque[_Job] = deque()
        self._waiting: deque[_Job] = deque()
        self._suspended = 0  # the jobs that wait for memory
        self._is_scheduled = False

    def start(
        self, request: Request, floor: int, write: Write, found: Found, refused: Refused
    ) -> None:
        """Start to build a directory listing from a state whose applied index is at least `floor`.

        `found(index)` returns the HTTP header lines of the response. `refused(error, index)` is
        called if the listing fails.
        """
        queue = self._jobs if self._has_room() else self._waiting
        queue.append((request, self._reader.scan_tree(floor, write), found, refused))
        self._schedule()

    def _has_room(self) -> bool:
        return len(self._jobs) + self._suspended < RUNNING_MAX

    def _schedule(self) -> None:
        if self._jobs and not self._is_scheduled:
            self._is_scheduled = True
            self._soon(self._run_slice)

    def _run_slice(self) -> None:
        if self._gate.is_closed():
            reading = (position for position, job in enumerate(self._jobs) if job[1].in_transaction)
            position = next(reading, None)
            if position is None:
                self._later(GATE_POLL_SECONDS, self._run_slice)
                return
            self._jobs.rotate(-position)
        self._is_scheduled = False
        request, scan, _, refused = job = self._jobs.popleft()
        if request.closed:  # the client has disconnected
            self._end(scan)
        elif not self._may_send():
            self._end(scan)
            refused(_failure(CORRUPT), 0)
        elif self._lists.may_step(scan):
            self._step(job)
        else:
            self._suspend(job)
        if self._waiting and self._has_room():
            self._jobs.append(self._waiting.popleft())
        self._schedule()

    def _step(self, job: _Job) -> None:
        request, scan, found, refused = job
        try:
            is_whole = scan.step()
            if not self._lists.stepped(scan):
                self._end(scan)
                refused(_failure(self._lists.refusal(ADVICE)), 0)
            elif is_whole:
                self._end(scan)
                self._send(request, found(scan.index), scan.body)
            else:
                self._jobs.append(job)
        except V2Error as error:  # the node was deleted after the request was checked
            self._end(scan)
            refused(error, scan.index)
        except Exception as error:  # noqa: BLE001
            self._end(scan)
            contain(error)
            request.abort()

    def _suspend(self, job: _Job) -> None:
        """Let a listing wait for memory."""
        scan = job[1]
        if self._gate.is_closed():
            self._lists.rewind(scan)  # ends its transaction
        self._suspended += 1

        def resume() -> None:
            self._suspended -= 1
            self._jobs.append(job)
            self._schedule()

        self._lists.wait(scan, resume)

    def _end(self, scan: TreeScan) -> None:
        scan.close()
        self._lists.end(scan)

    def _send(self, request: Request, lines: bytes, body: deque[bytes]) -> None:
        if len(body) == 1:
            request.reply(Response(200, body.pop(), JSON, lines=lines))
            return
        if request.method == "HEAD":
            body.clear()
        request.begin(Response(200, content_type=JSON, lines=lines))
        _BodySender(request, body).send_more()


class _BodySender:
    """Sends a complete response in pieces, as fast as its client reads."""

    def __init__(self, request: Request, body: deque[bytes]) -> None:
        self._request = request
        self._body = body
        self._unsent = sum(map(len, body))
        request.charge.prepare(self._unsent)
        request.on_close = self._free

    def _free(self) -> None:
        self._request.on_close = self._request.on_writable = None
        self._body.clear()
        self._request.charge.prepare(0)

    def send_more(self) -> None:
        """Send pieces until the client's buffer is full, and go on when it has room again."""
        request = self._request
        request.on_writable = None
        while self._body:
            if not request.writable:
                request.on_writable = self.send_more
                return
            piece = self._body.popleft()
            self._unsent -= len(piece)
            request.charge.prepare(self._unsent)
            request.write(piece)
        self._free()
        request.end()


def _failure(status: Status) -> V2Error:
    return V2Error(V2Code.RAFT_INTERNAL, status.text.encode())
