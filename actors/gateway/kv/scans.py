"""Runs large reads (ranges and hashes) in slices, so that they do not block the event loop.

The work for one call is a *job*, and a *slice* is about a millisecond of that work. Most ranges
need much less, so those that are admitted by one view share a first slice in that view.

A job is *stalled* while its client is not reading. A streaming call stalls when its own send queue
is full, and a unary call when its whole connection has too much unsent data. A stalled job gets no
slices and holds no database connection until the client reads again.

At most SCANS_MAX jobs run at once. A job that has ever stalled no longer counts against that limit,
so slow clients cannot keep other clients' jobs from running. A list that waits for memory
(list_queue.py) is treated as stalled too.

A job that finds no free database connection is *parked*. One parked job tries again after each
slice, so the jobs that have a connection get half of the slices, however many wait.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from trouped.actors.gateway.egress_gate import EgressGate
from trouped.actors.gateway.list_queue import ListRead, too_large
from trouped.actors.gateway.shared_account import SharedAccount
from trouped.api.backend import Answer, Backend
from trouped.api.header import HeaderWriter
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import RangeRequest, TxnRequest
from trouped.kv.errors import (
    CORRUPT,
    RESPONSE_TOO_LARGE,
    TIMEOUT,
    EtcdError,
)
from trouped.net.client_names import client_of_first, connection_of
from trouped.net.containment import fail_request, guarded
from trouped.net.grpc.connection import Call
from trouped.policy.egress import Action
from trouped.policy.fair_queue import FairQueue
from trouped.storage.read.reader import Reader, View
from trouped.storage.read.scan import STEP_SECONDS, Scan, SlicedHash
from trouped.storage.read.txn_scan import TxnScan
from trouped.storage.read.write_scan import WriteScan

SCANS_MAX: Final = 1000
"""The most jobs that run at once, not counting stalled ones and the first of each connection."""
LARGE_BYTES: Final = 64 << 10
JOIN_BYTES_MAX: Final = 16 << 10
"""A larger response is sent in the pieces in which it was read, which saves copying it."""
PAUSE_POLL_SECONDS: Final = 0.005
ADVICE: Final = "set a limit and read the range in pages, or give the member more memory"
WRITE_ADVICE: Final = (
    "nothing was written; set a limit, or read the range in pages outside the write"
)
WRITE_COPIES: Final = 2
"""How many times their size the pairs in a write's response may take, if they are sorted."""
Finished = Callable[[int, int, int, int], None]
Authorize = Callable[[View], None]
"""Raises EtcdError unless the users and roles in a view allow a read."""


def slice_scheduler(backend: Backend, reader: Reader) -> Callable[[Callable[[], None]], None]:
    """Return a function that schedules the next step of a long read on the event loop.

    Normally the step runs in turn with other work. While long reads are suspended so that the
    SQLite WAL can be reset (`reader.rests()`), it runs after PAUSE_POLL_SECONDS.
    """

    def schedule(callback: Callable[[], None]) -> None:
        if reader.rests():
            backend.later(PAUSE_POLL_SECONDS, callback)
        else:
            backend.in_turn(callback)

    return schedule


class Job(Protocol):
    """A large read for one call, divided into short steps so that other calls run in between."""

    @property
    def read(self) -> Scan | TxnScan | WriteScan | SlicedHash:
        """The read, whose memory counts like that of a list."""

    def ready(self) -> bool:
        """Whether the client's connection has room for the output of another step.

        If not, the call's `on_drain` callback runs once there is room.
        """

    def step(self) -> bool:
        """Work for about a millisecond, and return True when done. Raises EtcdError."""

    def finish(self, call: Call) -> None:
        """Answer the call."""


class Scans:
    """Runs a gateway's large reads, in short steps. Clients take turns."""

    def __init__(
        self,
        reader: Reader,
        header: HeaderWriter,
        call_soon: Callable[[Callable[[], None]], Any],
        memory: SharedAccount,
        gate: EgressGate,
        on_large: Callable[[], None],
    ) -> None:
        self._memory = memory
        self._lists = memory.lists
        memory.empty_caches = self._empty_caches
        self._reader = reader
        self._header = header
        self._call_soon = call_soon
        self._jobs: FairQueue[tuple[Call, Job]] = FairQueue(client_of_first)
        self._backlog: FairQueue[tuple[Call, Job]] = FairQueue(client_of_first)
        self._parked: FairQueue[tuple[Call, Job]] = FairQueue(client_of_first)
        self._scheduled = False
        self._stalled = 0
        self._slow: set[Call] = set()  # the calls that have stalled
        self._view: View | None = None
        self._view_deadline = 0.0
        self._began: dict[Call, float] = {}
        self._gate = gate
        self._took: defaultdict[bytes, list[float]] = defaultdict(list)
        self._on_large = on_large
        """Called for each unary response of at least LARGE_BYTES."""

    def __len__(self) -> int:
        return len(self._jobs) + self._stalled + len(self._parked) + len(self._backlog)

    def take_durations(self) -> dict[bytes, list[float]]:
        """Return the seconds that the scans since the last call took, by method path."""
        took, self._took = self._took, defaultdict(list)
        return took

    def _empty_caches(self) -> None:
        self._reader.empty_caches()
        self._memory.hold(self._reader.pieces, 0)

    def start_range(
        self, call: Call, request: RangeRequest, view: View, authorize: Authorize, *, stream: bool
    ) -> None:
        """Start a range scan over a state that is at least as new as `view`. Raises EtcdError."""
        authorize(view)
        now = _begin_reading(call)
        if not stream and self._may_answer(call, view, now):
            body = view.short_range(request)
            if body is not None:
                call.reply(self._header(view.revision) + body)
                self._took[call.path].append(env.monotonic() - now)
                return
        scan = self._reader.scan(request, view.applied_index, view.auth, stream=stream)
        scan.authorize = lambda queries: authorize(View(queries))
        if stream:
            self.start(call, _StreamJob(scan, self._header, call))
        else:
            self._start_unary(call, scan, view)

    def start_txn(self, call: Call, request: TxnRequest, view: View, authorize: Authorize) -> None:
        """Start a read-only txn over a state at least as new as `view`. Raises EtcdError."""
        authorize(view)
        _begin_reading(call)
        scan = self._reader.scan_txn(request, view.applied_index, view.auth)
        scan.authorize = lambda queries: authorize(View(queries))
        self._start_unary(call, scan, view)

    def _start_unary(self, call: Call, scan: Scan | TxnScan, view: View) -> None:
        """Answer a short read from `view` at once, and queue any other. Raises EtcdError."""
        job = _UnaryJob(scan, self._header, call, self._on_large)
        now = env.monotonic()
        if self._may_answer(call, view, now) and view.begin_scan(scan, self._view_deadline):
            job.finish(call)
            self._took[call.path].append(env.monotonic() - now)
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
            and not self._memory.is_nearly_overflowing
            and call.has_room()
        )

    def start_write_response(self, call: Call, scan: WriteScan, ended: Callable[[], None]) -> None:
        """Answer a write that has been applied, and then call `ended`."""
        job = _WriteResponseJob(scan, self._header, call, self._on_large)
        job.ended = ended
        self.start(call, job)

    def write_reads_bytes_max(self) -> int:
        """Return the most that a write may read."""
        return self._memory.list_bytes_max // WRITE_COPIES

    def start_measuring(
        self, call: Call, reads: TxnRequest, bytes_max: int, view: View, write: Callable[[], None]
    ) -> None:
        """Call `write` if the ranges in `reads` are within `bytes_max`.

        Short ranges, such as a mutex's, are measured in `view`, and so do not queue behind lists.
        """
        # One unavailable revision, even in the branch that is not taken, would end the whole scan.
        readable = [op for op in reads.success if _is_available(op.request_range.revision, view)]
        scan = self._reader.scan_txn(TxnRequest(success=readable), view.applied_index)
        scan.guarded = False
        job = _MeasuringJob(scan, bytes_max, write)
        may_begin = self._may_answer(call, view, env.monotonic())
        if may_begin and view.begin_scan(scan, self._view_deadline):
            job.check_size()
            self._call_soon(guarded(call, write))  # deferred, because it may open a view
        else:
            scan.discard_pieces()
            self.start(call, job)

    def start_hash(self, call: Call, revision: int, view: View, finished: Finished) -> None:
        """Hash the history up to `revision` (0 for the newest), and call `finished`."""
        scan = self._reader.hash_kv(revision, view.applied_index)
        self.start(call, _HashJob(scan, finished))

    def start_state_hash(self, call: Call, floor: int, finished: Finished) -> None:
        """Hash the whole state as of applied index `floor` or later, and call `finished`."""
        self.start(call, _HashJob(self._reader.hash_state(floor), finished))

    def start(self, call: Call, job: Job) -> None:
        """Queue a job."""
        connection = connection_of(call)
        is_first = not any(
            each.has_flow(connection) for each in (self._jobs, self._parked, self._backlog)
        )
        _push(self._jobs if is_first else self._backlog, call, job)
        self._lists.stepped(job.read)  # it may have taken a first step in the caller's view
        self._began[call] = env.monotonic()
        self._schedule()

    def _schedule(self) -> None:
        while self._backlog and len(self) - len(self._backlog) - len(self._slow) < SCANS_MAX:
            _push(self._jobs, *self._backlog.pop())
        if self._parked and not self._jobs:
            _push(self._jobs, *self._parked.pop())
        if self._jobs and not self._scheduled:
            self._scheduled = True
            self._call_soon(self._run_slice)

    def _run_slice(self) -> None:
        self._scheduled = False
        call, job = self._jobs.pop()
        read = job.read
        if call.closed:
            self._end(call, job)
        elif self._gate.is_contested and self._gate.action(call) is not Action.PASS:
            self._await_verdict(call, job)
        elif not job.ready():
            self._lists.stall(read)
            self._stall(call, job)
        elif isinstance(call, Call) and not self._lists.may_step(read):
            self._stall(call, job)
            self._lists.wait(read, call.resume)
        else:
            self._work(call, job)
        self._schedule()

    def _await_verdict(self, call: Call, job: Job) -> None:
        def resume() -> None:
            self._stalled -= 1
            if call.closed:  # a refused call is no longer charged, so no queue may keep it
                self._end(call, job)
            else:
                _push(self._jobs, call, job)
            self._schedule()

        job.read.close()
        self._stalled += 1
        self._gate.stops(call, resume, TIMEOUT if isinstance(job, _WriteResponseJob) else CORRUPT)

    def _work(self, call: Call, job: Job) -> None:
        try:
            is_done = job.step()
            self._account(job.read)
            if not is_done and not job.read.has_connection:
                _push(self._parked, call, job)
                return
            if self._parked:
                _push(self._jobs, *self._parked.pop())
            if not is_done:
                _push(self._jobs, call, job)
                return
            self._lists.end(job.read)  # the response counts as unsent output from here on
            job.finish(call)
        except Exception as error:  # noqa: BLE001
            self._end(call, job)
            fail_request(call, error)
        else:
            self._end(call, job)

    def _account(self, read: ListRead) -> None:
        """Count the memory that a step has taken. Raises EtcdError if the list can never fit."""
        self._memory.hold(self._reader.pieces, self._reader.pieces.extra_bytes)
        if not self._lists.stepped(read):
            is_applied = isinstance(read, WriteScan)
            raise EtcdError(RESPONSE_TOO_LARGE if is_applied else self._lists.refusal(ADVICE))

    def _end(self, call: Call, job: Job) -> None:
        self._lists.end(job.read)
        job.read.rewind()  # an unfinished read is a reference cycle, and the GC may be off
        began = self._began.pop(call)
        if isinstance(job, _WriteResponseJob):
            job.ended()
        elif call.closed or not isinstance(job, _MeasuringJob):  # a write is timed as a proposal
            self._took[call.path].append(env.monotonic() - began)
        self._slow.discard(call)

    def _stall(self, call: Call, job: Job) -> None:
        """Suspend a job until its client reads or disconnects."""
        self._slow.add(call)
        job.read.close()
        self._stalled += 1

        def resume() -> None:
            call.on_drain = call.on_close = None
            self._stalled -= 1
            _push(self._jobs, call, job)
            self._schedule()

        call.on_drain = call.on_close = resume


def _begin_reading(call: object) -> float:
    now = env.monotonic()
    if isinstance(call, Call):  # and not an internal caller
        call.read_at = now
    return now


def _push(queue: FairQueue[tuple[Call, Job]], call: Call, job: Job) -> None:
    queue.push(connection_of(call), (call, job))


def _is_available(revision: int, view: View) -> bool:
    return not revision or view.compact_revision <= revision <= view.revision


class _UnaryJob:
    """A scan with a single response. It runs only while the connection can buffer a response."""

    def __init__(
        self,
        scan: Scan | TxnScan | WriteScan,
        header: HeaderWriter,
        call: Call,
        responded_large: Callable[[], None],
    ) -> None:
        self._responded_large = responded_large
        self.read = self._scan = scan
        self._header = header
        self._call = call
        self.step = scan.step

    def ready(self) -> bool:
        return self._call.has_room()

    def finish(self, call: Call) -> None:
        pieces = deque((self._header(self._scan.revision), *self._scan.body()))
        size = sum(map(len, pieces))
        if size <= JOIN_BYTES_MAX:
            call.reply(b"".join(pieces))
            return
        self._scan.rewind()  # so that each piece is freed as soon as it is queued
        call.reply(pieces)
        if size >= LARGE_BYTES:
            self._responded_large()


class _WriteResponseJob(_UnaryJob):
    """The response to a write that has been applied (deferred.py)."""

    ended: Callable[[], None]

    def finish(self, call: Call | Answer) -> None:
        if isinstance(call, Call):
            super().finish(call)
        else:
            call.answered(self._scan.revision, b"".join(self._scan.body()))


class _HashJob:
    def __init__(self, scan: SlicedHash, finished: Finished) -> None:
        self.read = scan
        self._finished = finished
        self.step = scan.step

    def ready(self) -> bool:
        return True

    def finish(self, call: Call) -> None:
        scan = self.read
        self._finished(scan.revision, scan.hash, scan.compact_revision, scan.hash_revision)


class _MeasuringJob:
    """Reads what a write would read, without keeping it, and then lets the write proceed."""

    def __init__(self, scan: TxnScan, bytes_max: int, write: Callable[[], None]) -> None:
        self.read = scan
        self._bytes_max = bytes_max
        self._write = write

    def ready(self) -> bool:
        return True

    def step(self) -> bool:
        try:
            is_done = self.read.step()
        except EtcdError:  # a revision is unavailable; the state machine decides if that matters
            return True
        self.check_size()
        return is_done

    def check_size(self) -> None:
        """Raise EtcdError if the pairs that have been read so far are too large."""
        if self.read.discard_pieces() > self._bytes_max:
            raise EtcdError(too_large(self._bytes_max, WRITE_ADVICE))

    def finish(self, call: Call) -> None:
        self._write()


class _StreamJob:
    """A RangeStream scan. It sends chunks as they are read, and stalls under backpressure."""

    def __init__(self, scan: Scan, header: HeaderWriter, call: Call) -> None:
        self.read = self._scan = scan
        self._header = header
        self._call = call

    def ready(self) -> bool:
        return self._call.has_room()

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
