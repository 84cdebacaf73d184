"""Scans run round robin, one slice at a time, and stall while their client does not read."""

from collections import deque
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace as Namespace
from typing import Any

import pytest

from tests.support.actors.accounts import gateway_account
from tests.support.actors.gateway_parts import open_gate
from tests.support.storage.database_driver import filled
from trouped.actors.gateway.egress_gate import EgressGate
from trouped.actors.gateway.kv.scans import SCANS_MAX, Scans
from trouped.api.header import HeaderWriter
from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse
from trouped.kv.errors import COMPACTED, CORRUPT, EtcdError, Status
from trouped.policy.egress import Outlet, Trust
from trouped.storage.read import scan as scan_module
from trouped.storage.read import windows
from trouped.storage.read.piece_cache import PieceCache


class Loop:
    """A fake event loop that runs one iteration at a time."""

    def __init__(self) -> None:
        self.due: deque[Callable[[], None]] = deque()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.due.append(callback)

    def run_once(self) -> None:
        for _ in range(len(self.due)):
            self.due.popleft()()


def scans_of(driver: Any, loop: Loop) -> Scans:
    header, memory = HeaderWriter(1, 2), gateway_account()
    return Scans(driver.reader, header, loop.call_soon, memory, open_gate(), lambda: None)


class Caller:
    """A fake call that records its outcome."""

    path = b"/etcdserverpb.KV/Range"

    def __init__(self, connection: object = None) -> None:
        self.connection = connection
        self.peer = f"{connection}:4000"
        self.closed = False
        self.room = True
        self.on_drain: Callable[[], None] | None = None
        self.on_close: Callable[[], None] | None = None
        self.outcome: Any = None

    def has_room(self, size: int = 0) -> bool:
        return self.room

    def reply(self, message: bytes) -> None:
        self.closed = True
        self.outcome = message

    def fail(self, status: Status) -> None:
        self.closed = True
        self.outcome = status

    def drained(self) -> None:
        assert self.on_drain is not None
        self.on_drain()


class Job:
    """A fake job that takes a given number of steps. It is its own read."""

    held_bytes = 0
    has_connection = True

    def __init__(self, steps: int, error: EtcdError | None = None) -> None:
        self.read = self
        self.steps = steps
        self.stepped = 0
        self.room = True
        self.closings = 0
        self._error = error

    def ready(self) -> bool:
        return self.room

    def step(self) -> bool:
        if self._error is not None:
            raise self._error
        self.stepped += 1
        return self.stepped == self.steps

    def finish(self, call: Any) -> None:
        call.outcome = "done"

    def close(self) -> None:
        self.closings += 1

    rewind = close


class Harness:
    def __init__(self) -> None:
        self.loop = Loop()
        self.scans = scans_of(Namespace(reader=Namespace(pieces=PieceCache())), self.loop)

    def start(self, job: Job, connection: object = None) -> Caller:
        caller = Caller(connection)
        self.scans.start(caller, job)  # type: ignore[arg-type]
        return caller


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_one_slice_runs_per_loop_iteration(harness: Harness) -> None:
    job = Job(3)
    caller = harness.start(job)

    harness.loop.run_once()
    first = job.stepped, caller.outcome
    harness.loop.run_once()
    harness.loop.run_once()

    assert first == (1, None)
    assert caller.outcome == "done"
    assert (job.closings, len(harness.scans), len(harness.loop.due)) == (1, 0, 0)


def test_a_scan_that_the_gate_refuses_is_not_queued_again(harness: Harness) -> None:
    harness.scans._gate = EgressGate(lambda: Trust.DISPUTED, 0.0)
    caller = harness.start(Job(3))
    caller.outlet = Outlet.READ

    harness.loop.run_once()

    assert (caller.outcome, len(harness.scans)) == (CORRUPT, 0)


def test_scans_run_round_robin(harness: Harness) -> None:
    jobs = [Job(5), Job(5)]
    for job in jobs:
        harness.start(job)

    for _ in range(4):
        harness.loop.run_once()

    assert [job.stepped for job in jobs] == [2, 2]


def test_the_scan_of_a_closed_call_ends(harness: Harness) -> None:
    job = Job(5)
    caller = harness.start(job)
    caller.closed = True

    harness.loop.run_once()

    assert (job.stepped, job.closings, len(harness.scans)) == (0, 1, 0)


def test_an_error_answers_the_call(harness: Harness) -> None:
    job = Job(5, EtcdError(COMPACTED))
    caller = harness.start(job)

    harness.loop.run_once()

    assert (caller.outcome, job.closings, len(harness.scans)) == (COMPACTED, 1, 0)


def test_a_stalled_scan_gets_no_slice_and_holds_no_connection(harness: Harness) -> None:
    job = Job(5)
    harness.start(job)
    job.room = False

    harness.loop.run_once()

    assert len(harness.loop.due) == 0
    assert (job.stepped, job.closings) == (0, 1)
    assert len(harness.scans) == 1


def test_a_stalled_scan_resumes_when_the_client_reads(harness: Harness) -> None:
    job = Job(1)
    caller = harness.start(job)
    job.room = False
    harness.loop.run_once()

    job.room = True
    caller.drained()
    harness.loop.run_once()

    assert caller.outcome == "done"
    assert (caller.on_drain, caller.on_close) == (None, None)
    assert len(harness.scans) == 0


def test_a_stalled_scan_ends_with_its_call(harness: Harness) -> None:
    job = Job(1)
    caller = harness.start(job)
    job.room = False
    harness.loop.run_once()

    caller.closed = True
    assert caller.on_close is not None
    caller.on_close()
    harness.loop.run_once()

    assert (job.stepped, len(harness.scans), len(harness.loop.due)) == (0, 0, 0)


def stall(harness: Harness, count: int, connection: object) -> None:
    """Start jobs for a client that does not read, and run them until they stall."""
    for _ in range(count):
        job = Job(1)
        job.room = False
        harness.start(job, connection)
        harness.loop.run_once()


def test_a_client_with_many_scans_gets_only_its_share(harness: Harness) -> None:
    for _ in range(100):
        harness.start(Job(1000))
    modest: Any = Caller()
    modest.peer = "10.0.0.2:4000"
    harness.scans.start(modest, Job(10))

    for _ in range(21):
        harness.loop.run_once()

    assert modest.outcome == "done"


def test_scans_over_the_limit_are_queued(harness: Harness) -> None:
    for _ in range(SCANS_MAX):
        harness.start(Job(3))
    late = Job(1)
    caller = harness.start(late)

    for _ in range(2 * SCANS_MAX):
        harness.loop.run_once()
    assert late.stepped == 0
    for _ in range(SCANS_MAX + 1):
        harness.loop.run_once()
    assert caller.outcome == "done"


def test_stalled_scans_do_not_count_against_other_clients(harness: Harness) -> None:
    stall(harness, SCANS_MAX + 5, "deaf")

    other = harness.start(Job(1), "other")
    harness.loop.run_once()

    assert other.outcome == "done"
    assert len(harness.scans) == SCANS_MAX + 5


def test_the_loop_keeps_running_while_a_txn_reads_everything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scan_module, "STEP_SECONDS", 0.0)
    monkeypatch.setattr(windows, "WINDOW_KEYS", 1)
    driver = filled(tmp_path)
    driver.put(*(f"key{number}" for number in range(500)))
    loop, caller = Loop(), Caller()
    scans = scans_of(driver, loop)
    everything = RequestOp(request_range=RangeRequest(key=b"\0", range_end=b"\0"))
    request = TxnRequest(success=[everything])

    with driver.reader.view() as view:
        scans.start_txn(caller, request, view, lambda view: None)  # type: ignore[arg-type]
    iterations = 0
    while not caller.closed:
        loop.run_once()
        iterations += 1

    response = TxnResponse.FromString(caller.outcome)
    assert iterations >= 500
    assert (response.header.member_id, response.header.revision) == (2, 501)
    assert len(response.responses[0].response_range.kvs) == 500
    driver.close()


def test_a_range_of_a_client_that_does_not_read_is_not_even_begun(tmp_path: Path) -> None:
    driver = filled(tmp_path)
    driver.put("a", "b")
    loop, callers = Loop(), [Caller() for _ in range(SCANS_MAX)]
    scans = scans_of(driver, loop)
    for caller in callers:
        caller.room = False
        request = RangeRequest(key=b"\0", range_end=b"\0")
        with driver.reader.view() as view:
            scans.start_range(caller, request, view, lambda view: None, stream=False)  # type: ignore[arg-type]
    for _ in range(SCANS_MAX):
        loop.run_once()

    stalled = len(scans), len(loop.due), [caller.outcome for caller in callers if caller.outcome]
    callers[7].room = True
    callers[7].drained()
    while callers[7].outcome is None:
        loop.run_once()

    assert stalled == (SCANS_MAX, 0, [])
    assert RangeResponse.FromString(callers[7].outcome).count == 2
    assert len(scans) == SCANS_MAX - 1
    driver.close()


@pytest.mark.parametrize(("seconds", "at_once"), [(60.0, True), (0.0, False)])
def test_a_short_range_is_answered_from_the_view_while_its_slice_lasts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seconds: float, at_once: bool
) -> None:
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.Call", Caller)
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.STEP_SECONDS", seconds)
    driver = filled(tmp_path)
    driver.put("a", "b")
    loop, caller = Loop(), Caller()
    scans = scans_of(driver, loop)

    with driver.reader.view() as view:
        request = RangeRequest(key=b"\0", range_end=b"\0")
        scans.start_range(caller, request, view, lambda view: None, stream=False)  # type: ignore[arg-type]
    assert (caller.closed, len(scans)) == (at_once, 0 if at_once else 1)
    while not caller.closed:
        loop.run_once()

    assert RangeResponse.FromString(caller.outcome).count == 2
    driver.close()


def test_a_short_range_gets_the_general_response_or_is_left_to_a_scan(tmp_path: Path) -> None:
    driver = filled(tmp_path)
    for number in range(40):
        driver.put(f"k{number:02}", value=b"x" * (windows.BATCH_BYTES if number == 39 else number))
    driver.delete("k03")

    def ask(first: int, end: int, **options: Any) -> RangeRequest:
        return RangeRequest(key=b"k%02d" % first, range_end=b"k%02d" % end, **options)

    short = [ask(0, 15), ask(3, 4), ask(50, 60), ask(0, 10, limit=500), ask(0, 10, limit=-1)]
    others = [ask(0, 16), ask(38, 40), ask(5, 2), RangeRequest(key=b"k", range_end=b"\0")]
    others += [
        ask(0, 10, **{field.name: 1})
        for field in RangeRequest.DESCRIPTOR.fields
        if field.name not in ("key", "range_end", "serializable")
    ]
    with driver.reader.view() as view:
        assert list(map(view.short_range, short)) == list(map(view.range, short))
        assert list(map(view.short_range, others)) == [None] * len(others)
    driver.close()


def test_a_newcomer_starts_at_once(harness: Harness) -> None:
    for _ in range(2 * SCANS_MAX):
        harness.start(Job(1000), "greedy")

    first, second = harness.start(Job(1), "modest"), harness.start(Job(1), "modest")
    for _ in range(3):
        harness.loop.run_once()

    assert (first.outcome, second.outcome) == ("done", None)


def test_scans_without_a_connection_do_not_slow_those_that_have_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scan_module, "STEP_SECONDS", 0.0)
    monkeypatch.setattr(scan_module, "SHARE_SECONDS", 1000.0)
    monkeypatch.setattr(windows, "WINDOW_KEYS", 1)
    driver, loop = filled(tmp_path), Loop()
    driver.put(*"abcde")
    scans, callers = scans_of(driver, loop), [Caller(number % 3) for number in range(200)]
    request = RangeRequest(key=b"a", range_end=b"z", keys_only=True)
    with driver.reader.view() as view:
        for caller in callers:
            scans.start_range(caller, request, view, lambda _: None, stream=False)

    for _ in range(3 * 5 * len(callers)):
        loop.run_once()

    assert [RangeResponse.FromString(caller.outcome).count for caller in callers] == [5] * 200
    assert len(scans) == 0
    driver.close()
