"""Runs large reads (ranges and hashes) in slices, so that they do not block the event loop.

The work for one call is a *job*, and a *slice* is about a millisecond of that work. Most ranges
need much less, so those that are admitted by one view share a first slice in that view.

A job is *stalled* while its client is not reading. A streaming call stalls when its own send queue
is full, and a unary call when its whole connection has too much unsent data. A stalled job gets no
slices and holds no database connection until the client reads again.

At most SCANS_MAX jobs run at once. A job that has ever stalled no longer counts against that limit,
but against a limit per connection (BACKLOG_MAX). Slow clients therefore cannot keep other clients'
jobs from running.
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
from trouped.storage.read.scan import STEP_SECONDS, HashScan, Scan
from trouped.storage.read.txn_scan import TxnScan

if TYPE_CHECKING:
    from trouped.storage.read.history_hash import HistoryHash

SCANS_MAX: Final = 1000
"""The most jobs that run at once, not counting those that have stalled on their clients."""
BACKLOG_MAX: Final = 100_000
"""The most jobs that may wait to start, and the most stalled jobs of one connection."""
LARGE_BYTES: Final = 64 << 10
JOIN_BYTES_MAX: Final = 16 << 10
"""A larger response is sent in the pieces in which it was read, which saves copying it."""
PAUSE_POLL_SECONDS: Final = 0.005
Finished = Callable[[int, int, int, int], None]


def slice_scheduler(backend: Backend, reader: Reader) -> Callable[[Callable[[], None]], None]:
    """Return a function that schedules the next step of a long read on the event loop.

    Normally the step runs in the next iteration. While long reads are suspended so that the SQLite
    WAL can be reset (`reader.rests()`), it runs after PAUSE_POLL_SECONDS.
    """

    def schedule(callback: Callable[[], None]) -> None:
        if reader.rests():
            backend.later(PAUSE_POLL_SECONDS, callback)
        else:
            backend.soon(callback)

    return schedule


class Job(Protocol):
    """A large read for one call, divided into short steps so that other calls run in between."""

    def ready(self) -> bool:
        """Whether the client's connection has room for the output of another step.

        If not, the call's `on_drain` callback runs once there is room.
        """

    def step(self) -> bool:
        """Work for about a millisecond, and return True when done. Raises EtcdError."""

    def finish(self, call: Call) -> None:
        """Answer the call."""

    def close(self) -> None:
        """Release the job's database connection. A later step acquires one again."""


class Scans:
    """Runs a gateway's large reads round robin, one short step per event-loop iteration."""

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
        self._slow: dict[Call, object] = {}  # the connection of each call that has stalled
        self._slow_of: Counter[object] = Counter()
        self._view: View | None = None
        self._view_deadline = 0.0
        self._began: dict[Call, float] = {}
        self.took: Callable[[bytes, float], None] = lambda path, seconds: None
        """Called with a call's method path and the seconds from its start to its last slice."""
        self.responded_large: Callable[[], None] = lambda: None
        """Called for each unary response of at least LARGE_BYTES."""

    def __len__(self) -> int:
        return len(self._jobs) + self._stalled + len(self._backlog)

    def start_range(self, call: Call, request: RangeRequest, view: View, *, stream: bool) -> None:
        """Start a range scan over a state that is at least as new as `view`."""
        now = monotonic()
        if not stream and self._may_answer(call, view, now):
            body = view.short_range(request)
            if body is not None:
                call.reserve_capacity(len(body))
                call.reply(self._header(view.revision) + body)
                self.took(call.path, monotonic() - now)
                return
        scan = self._reader.scan(request, view.applied_index, view.auth, stream=stream)
        if stream:
            self.start(call, _StreamJob(scan, self._header, call))
        else:
            self._start_unary(call, scan, view)

    def start_txn(self, call: Call, request: TxnRequest, view: View) -> None:
        """Start a read-only txn over a state that is at least as new as `view`."""
        self._start_unary(call, self._reader.scan_txn(request, view.applied_index, view.auth), view)

    def _start_unary(self, call: Call, scan: Scan | TxnScan, view: View) -> None:
        """Answer a short read from `view` at once, and queue any other. Raises EtcdError."""
        job = _UnaryJob(scan, self._header, call, self.responded_large)
        now = monotonic()
        if self._may_answer(call, view, now) and view.begin_scan(scan, self._view_deadline):
            job.finish(call)
            self.took(call.path, monotonic() - now)
        else:
            self.start(call, job)

    def _may_answer(self, call: Call, view: View, now: float) -> bool:
        """Whether a read may run in `view`: the view's slice has time left, and the client room."""
        if view is not self._view:
            self._view, self._view_deadline = view, now + STEP_SECONDS
        return (
            isinstance(call, Call)  # an internal caller may open a view when it is answered
            and now < self._view_deadline
            and len(self) < SCANS_MAX
            and call.reserve_capacity(0)
        )

    def start_hash(self, call: Call, revision: int, view: View, finished: Finished) -> None:
        """Hash the history up to `revision` (0 for the newest), and call `finished`."""
        scan = self._reader.hash_kv(revision, view.applied_index, view.release())
        self.start(call, _HashJob(scan, finished))

    def start_state_hash(self, call: Call, floor: int, finished: Finished) -> None:
        """Hash the whole state as of applied index `floor` or later, and call `finished`."""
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
            self._call_soon(self._run_slice)

    def _run_slice(self) -> None:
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
        """Suspend a job until its client reads or disconnects.

        The call fails instead if its connection already has too many suspended jobs.
        """
        if call not in self._slow:
            connection = call.connection
            if self._slow_of[connection] >= BACKLOG_MAX:
                call.fail(REQUEST_TOO_MANY_REQUESTS)
                del self._began[call]
                return
            self._slow[call] = connection
            self._slow_of[connection] += 1
        self._stalled += 1

        def resume() -> None:
            call.on_drain = call.on_close = None
            self._stalled -= 1
            self._jobs.append((call, job))
            self._schedule()

        call.on_drain = call.on_close = resume


class _UnaryJob:
    """A scan with a single response. It runs only while the connection can buffer a response."""

    def __init__(
        self,
        scan: Scan | TxnScan,
        header: HeaderWriter,
        call: Call,
        responded_large: Callable[[], None],
    ) -> None:
        self._responded_large = responded_large
        self._scan = scan
        self._header = header
        self._call = call
        self.step = scan.step
        self.close = scan.close

    def ready(self) -> bool:
        return self._call.reserve_capacity(0)

    def finish(self, call: Call) -> None:
        pieces = [self._header(self._scan.revision), *self._scan.body()]
        size = sum(map(len, pieces))
        call.reserve_capacity(size)
        call.reply(b"".join(pieces) if size <= JOIN_BYTES_MAX else pieces)
        if size >= LARGE_BYTES:
            self._responded_large()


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
    """A RangeStream scan. It sends chunks as they are read, and stalls under backpressure."""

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
