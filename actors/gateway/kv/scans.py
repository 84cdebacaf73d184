"""Big reads in slices: a range or a hash that would hold up the event loop works a bit per turn.

A client that does not read takes no turns and holds no connection until it can be written to
again: a stream when its queue is full, a unary call when too much waits for the whole client.
Nor does it take a place from others: jobs that have waited for it count for its connection alone.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol

from trouped.api.backend import Backend
from trouped.api.header import HeaderWriter
from trouped.etcdpb.rpc_pb2 import RangeRequest, TxnRequest
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, EtcdError
from trouped.net.containment import fail_request
from trouped.net.grpc.connection import Call
from trouped.storage.read.reader import Reader, View
from trouped.storage.read.scan import HashScan, Scan
from trouped.storage.read.txn_scan import TxnScan

if TYPE_CHECKING:
    from trouped.storage.read.history_hash import HistoryHash

SCANS_MAX: Final = 1000
"""Jobs that take turns at once, not counting those that have waited for their clients."""
BACKLOG_MAX: Final = 100_000
"""Jobs that wait to begin; and, of one connection, jobs that wait for their client."""
REST_LOOK_SECONDS: Final = 0.005
Finished = Callable[[int, int, int, int], None]


def turns(backend: Backend, reader: Reader) -> Callable[[Callable[[], None]], None]:
    """Return what has the next slice be read after this turn, a little later while all rest."""

    def next_turn(callback: Callable[[], None]) -> None:
        if reader.rests():
            backend.later(REST_LOOK_SECONDS, callback)
        else:
            backend.soon(callback)

    return next_turn


class Job(Protocol):
    """Work in slices for one call."""

    def ready(self) -> bool:
        """Whether there is room for what a step makes; if not, the call's on_drain tells when."""

    def step(self) -> bool:
        """Work about a millisecond; True when done. Raises EtcdError."""

    def finish(self, call: Call) -> None:
        """Answer the call."""

    def close(self) -> None:
        """Let go of what the job holds; a step after that takes it again."""


class Scans:
    """A queue of jobs, one slice a turn, round robin."""

    def __init__(
        self, reader: Reader, header: HeaderWriter, call_soon: Callable[[Callable[[], None]], Any]
    ) -> None:
        self._reader = reader
        self._header = header
        self._call_soon = call_soon
        self._jobs: deque[tuple[Call, Job]] = deque()
        self._backlog: deque[tuple[Call, Job]] = deque()
        self._scheduled = False
        self._stalled = 0
        self._slow: dict[Call, object] = {}  # calls that have waited -> their connections
        self._slow_of: Counter[object] = Counter()
        self._began: dict[Call, float] = {}
        self.took: Callable[[bytes, float], None] = lambda path, seconds: None
        """Is told how long a call took, from its first slice to its last."""

    def __len__(self) -> int:
        return len(self._jobs) + self._stalled + len(self._backlog)

    def start_range(self, call: Call, request: RangeRequest, view: View, *, stream: bool) -> None:
        """Start a range over a state no older than a view."""
        scan = self._reader.scan(request, view.applied_index, view.auth, stream=stream)
        self.start(
            call,
            _StreamJob(scan, self._header, call) if stream else _UnaryJob(scan, self._header, call),
        )

    def start_txn(self, call: Call, request: TxnRequest, view: View) -> None:
        """Start a read-only txn over a state no older than a view."""
        scan = self._reader.scan_txn(request, view.applied_index, view.auth)
        self.start(call, _UnaryJob(scan, self._header, call))

    def start_hash(self, call: Call, revision: int, view: View, finished: Finished) -> None:
        """Hash the history up to a revision (0: the newest) and tell `finished`."""
        scan = self._reader.hash_kv(revision, view.applied_index, view.release())
        self.start(call, _HashJob(scan, finished))

    def start_state_hash(self, call: Call, floor: int, finished: Finished) -> None:
        """Hash the whole state and tell `finished`, as start_hash does."""
        self.start(call, _HashJob(self._reader.hash_state(floor), finished))

    def start(self, call: Call, job: Job) -> None:
        """Queue a job. Raises EtcdError if the backlog is full."""
        if len(self._backlog) >= BACKLOG_MAX:
            job.close()
            raise EtcdError(REQUEST_TOO_MANY_REQUESTS)
        self._backlog.append((call, job))
        self._began[call] = monotonic()
        self._schedule()

    def _schedule(self) -> None:
        while self._backlog and len(self._jobs) + self._stalled - len(self._slow) < SCANS_MAX:
            self._jobs.append(self._backlog.popleft())
        if self._jobs and not self._scheduled:
            self._scheduled = True
            self._call_soon(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        call, job = self._jobs.popleft()
        if call.closed:
            self._end(call, job)
        elif not job.ready():
            job.close()
            self._stall(call, job)
        else:
            self._work(call, job)
        self._schedule()

    def _work(self, call: Call, job: Job) -> None:
        try:
            if not job.step():
                self._jobs.append((call, job))
                return
            job.finish(call)
        except Exception as error:  # noqa: BLE001
            self._end(call, job)
            fail_request(call, error)
        else:
            self._end(call, job)

    def _end(self, call: Call, job: Job) -> None:
        job.close()
        self.took(call.path, monotonic() - self._began.pop(call))
        if call in self._slow:
            connection = self._slow.pop(call)
            self._slow_of[connection] -= 1
            if not self._slow_of[connection]:
                del self._slow_of[connection]

    def _stall(self, call: Call, job: Job) -> None:
        """Wait until the client reads, or has gone; too many that wait for one client fail."""
        if call not in self._slow:
            connection = call.connection
            if self._slow_of[connection] >= BACKLOG_MAX:
                call.fail(REQUEST_TOO_MANY_REQUESTS)
                del self._began[call]
                return
            self._slow[call] = connection
            self._slow_of[connection] += 1
        self._stalled += 1

        def go_on() -> None:
            call.on_drain = call.on_close = None
            self._stalled -= 1
            self._jobs.append((call, job))
            self._schedule()

        call.on_drain = call.on_close = go_on


class _UnaryJob:
    """Answers in one message; begins and goes on only while there is room for one."""

    def __init__(self, scan: Scan | TxnScan, header: HeaderWriter, call: Call) -> None:
        self._scan = scan
        self._header = header
        self._call = call
        self.step = scan.step
        self.close = scan.close

    def ready(self) -> bool:
        return self._call.take_room(0)

    def finish(self, call: Call) -> None:
        answer = b"".join([self._header(self._scan.revision), *self._scan.body()])
        call.take_room(len(answer))
        call.reply(answer)


class _HashJob:
    def __init__(self, scan: HashScan | HistoryHash, finished: Finished) -> None:
        self._scan = scan
        self._finished = finished
        self.step = scan.step
        self.close = scan.close

    def ready(self) -> bool:
        return True

    def finish(self, call: Call) -> None:
        scan = self._scan
        self._finished(scan.revision, scan.hash, scan.compact_revision, scan.hash_revision)


class _StreamJob:
    """Sends RangeStream's chunks as they come; waits while the client does not read."""

    def __init__(self, scan: Scan, header: HeaderWriter, call: Call) -> None:
        self._scan = scan
        self._header = header
        self._call = call
        self.close = scan.close

    def ready(self) -> bool:
        return self._call.writable

    def step(self) -> bool:
        done: bool = self._scan.step()
        self._send()
        return done

    def finish(self, call: Call) -> None:
        self._send()
        call.finish()

    def _send(self) -> None:
        for chunk in self._scan.chunks(self._header):
            self._call.send(chunk)
