"""Lists share the memory for clients: they take turns, and what can never fit is refused."""

import random
import tracemalloc
from collections import deque
from collections.abc import Callable, Iterator
from itertools import permutations
from pathlib import Path
from time import monotonic
from typing import Any, Final

import apsw
import pytest

from tests.support.actors.accounts import Socket, shared_accounts
from tests.support.actors.gateway_parts import open_gate
from tests.support.actors.shm import make_shm
from tests.support.storage.database_driver import filled
from trouped.actors.gateway import list_queue, other_gateway, shared_account
from trouped.actors.gateway.kv.scans import Scans
from trouped.actors.gateway.shared_account import SharedAccount
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.api.header import HeaderWriter
from trouped.api.json.codec import to_json
from trouped.api.json.large_responses import response_texts
from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse
from trouped.kv.errors import Code, EtcdError, Status
from trouped.kv.write_reads import returned_ranges
from trouped.net.memory.account import STALLED_SECONDS
from trouped.policy.memory import GATEWAY_BYTES
from trouped.storage.db.database import READER_CACHE_KIB
from trouped.storage.read import (
    events,
    history_hash,
    piece_cache,
    range_pieces,
    reader,
    scan,
    windows,
)
from trouped.transport.shm.table import Cell, SharedTable, State

GATEWAYS: Final = ("gateway-0", "gateway-1")
KEYS: Final = 200
VALUE_BYTES: Final = 1000
CAPACITY: Final = 160 * VALUE_BYTES
"""A list of 100 keys fits, but not two of them, and not one of all keys."""
WRITE_BYTES: Final = 15 * VALUE_BYTES
ALL: Final[dict[str, Any]] = {"key": b"k", "range_end": b"l"}
BY_MOD: Final[dict[str, Any]] = {"sort_target": "MOD", "sort_order": "DESCEND"}
FUTURE: Final[dict[str, Any]] = {"request_range": {"key": b"k", "revision": 10**6}}


class Caller(Socket):
    """A fake call, whose response stays unsent until the test lets the client read."""

    path = b"/etcdserverpb.KV/Range"
    connection = None

    def __init__(self, memory: SharedAccount) -> None:
        super().__init__(memory)
        self.closed = False
        self.on_drain: Callable[[], None] | None = None
        self.on_close: Callable[[], None] | None = None
        self.pieces: list[bytes] = []
        self.status: Status | None = None

    def has_room(self, size: int = 0) -> bool:
        return self.charge.share.may_produce(size, self.resume)

    def resume(self) -> None:
        if self.on_drain is not None:
            self.on_drain()

    def reply(self, message: Any) -> None:
        self.closed = True
        self.pieces = [message] if isinstance(message, bytes) else list(message)
        self.queue(sum(map(len, self.pieces)))

    def fail(self, status: Status) -> None:
        self.closed, self.status = True, status

    @property
    def keys(self) -> list[bytes]:
        return [kv.key for kv in RangeResponse.FromString(b"".join(self.pieces)).kvs]


class Member:
    """Two gateways on one database and one event loop."""

    def __init__(self, directory: Path) -> None:
        self.driver = filled(directory)
        self.driver.put(*(f"k{number:03}" for number in range(KEYS)), value=b"v" * VALUE_BYTES)
        self._due: deque[Callable[[], None]] = deque()
        self._reads: list[Any] = []
        self.callers: list[Caller] = []
        self.peak = 0
        self.use(*shared_accounts(2, CAPACITY))

    def use(self, *memories: SharedAccount) -> None:
        """Replace the gateways with one for each of `memories`."""
        self.memories = memories
        self.scans = [
            Scans(
                self.driver.reader,
                HeaderWriter(1, 2),
                self._due.append,
                memory,
                open_gate(),
                lambda: None,
            )
            for memory in memories
        ]

    def ask(self, request: RangeRequest | TxnRequest, gateway: int = 0) -> Caller:
        caller: Any = Caller(self.memories[gateway])
        scans = self.scans[gateway]
        with self.driver.reader.view() as view:
            if isinstance(request, TxnRequest):
                scans.start_txn(caller, request, view, lambda view: None)
            else:
                scans.start_range(caller, request, view, lambda view: None, stream=False)
        self._reads += (job.read for _, job in scans._jobs if job.read not in self._reads)
        self.callers.append(caller)
        return caller

    def run(self, *, reading: bool = True, seconds: float = 0.0) -> None:
        """Run until nothing is left to do, and note the true peak of the memory."""
        for _ in range(2 * len(self.callers) + 2):
            self.run_due()
            for caller in self.callers if reading else ():
                caller.unsent = 0
            for memory in self.memories:
                memory.tick(monotonic() + seconds)

    def run_due(self) -> None:
        while self._due:
            self._due.popleft()()
            held = sum(read.held_bytes for read in self._reads)
            self.peak = max(self.peak, held + sum(each.unsent for each in self.callers))


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Member]:
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.Call", Caller)
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.STEP_SECONDS", 0.0)
    monkeypatch.setattr(scan, "STEP_SECONDS", 0.0)
    monkeypatch.setattr(scan, "SHARE_SECONDS", 0.0)
    monkeypatch.setattr(windows, "WINDOW_KEYS", 4)
    monkeypatch.setattr(range_pieces, "BATCH_BYTES", 4 * VALUE_BYTES)
    monkeypatch.setattr(range_pieces, "RUN_BYTES", 8 * VALUE_BYTES)
    monkeypatch.setattr(list_queue, "SMALL_BYTES", 12 * VALUE_BYTES)
    made = Member(tmp_path)
    yield made
    made.driver.close()


def shared_account_of(shm: SharedTable, name: str, other: str) -> SharedAccount:
    own, others = GatewayStateWriter(shm, name), [other_gateway.OtherGateway(shm, other)]
    return SharedAccount(lambda: CAPACITY, own, others, lambda *_: None, print, 2)


def keys(numbers: range) -> list[bytes]:
    return [b"k%03d" % number for number in numbers]


@pytest.mark.parametrize("seed", range(4))
def test_concurrent_lists_are_all_served_within_the_capacity(member: Member, seed: int) -> None:
    chance = random.Random(seed)
    limits = [chance.choice((5, 40, 100)) for _ in range(12)]
    callers = [member.ask(RangeRequest(**ALL, limit=n), chance.randrange(2)) for n in limits]

    member.run()

    assert [caller.keys for caller in callers] == [keys(range(limit)) for limit in limits]
    assert member.peak < 1.1 * CAPACITY
    assert not any(memory.is_full or memory.lists for memory in member.memories)


@pytest.mark.parametrize(
    "request_",
    [
        RangeRequest(**ALL),
        RangeRequest(**ALL, **BY_MOD),
        TxnRequest(success=[{"request_range": ALL | {"limit": 50}}] * 3),
    ],
    ids=["range", "sorted", "txn"],
)
def test_a_list_that_can_never_fit_is_refused(member: Member, request_: Any) -> None:
    refused, served = member.ask(request_), member.ask(RangeRequest(**ALL, limit=100), 1)

    member.run()

    assert refused.status is not None
    assert refused.status.code == Code.RESOURCE_EXHAUSTED
    assert "at most 117 KiB; set a limit and read the range in pages" in refused.status.text
    assert served.keys == keys(range(100))
    assert member.peak < 1.1 * CAPACITY


def test_a_sorted_range_keeps_little_more_than_its_limit(member: Member) -> None:
    caller = member.ask(RangeRequest(**ALL, sort_order="DESCEND", limit=10))

    member.run()

    assert caller.keys == keys(range(KEYS - 1, KEYS - 11, -1))
    assert RangeResponse.FromString(b"".join(caller.pieces)).more
    assert member.peak < 50 * VALUE_BYTES


def test_an_unread_response_delays_lists_but_not_pages_until_it_is_dropped(member: Member) -> None:
    lazy = member.ask(RangeRequest(**ALL, limit=100))
    member.run(reading=False, seconds=2 * STALLED_SECONDS)
    waiting = member.ask(RangeRequest(**ALL, limit=100), 1)
    member.run(reading=False)
    page = member.ask(RangeRequest(**ALL, limit=8), 1)
    member.run(reading=False)
    assert (lazy.is_dropped, waiting.closed, page.closed) == (False, False, True)

    page.unsent = 0
    member.run(reading=False, seconds=2 * STALLED_SECONDS)

    assert (lazy.is_dropped, waiting.keys) == (True, keys(range(100)))


@pytest.mark.parametrize("taker", [0, 1], ids=["the same gateway", "another gateway"])
def test_freed_memory_returns_to_the_kernel_before_it_is_taken_again(
    monkeypatch: pytest.MonkeyPatch, taker: int
) -> None:
    first, second = shared_accounts(2, CAPACITY)
    still_counted = []

    def return_to_kernel() -> None:
        second.measure()
        still_counted.append(second.is_full)

    monkeypatch.setattr(shared_account, "return_to_kernel", return_to_kernel)
    reader = Caller(first)
    reader.queue(CAPACITY)
    first.measure()

    reader.unsent = 0
    if taker:
        first.tick(monotonic())
    else:
        first.hold("a list", CAPACITY // 8)

    assert set(still_counted) == {True}
    first.tick(monotonic())
    second.measure()
    assert not second.is_full


def test_a_dropped_response_returns_to_the_kernel_although_it_was_freed_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (memory,), returns = shared_accounts(1, CAPACITY), []
    memory.hold("a list", CAPACITY // 2)
    memory.hold("a list", 0)
    memory.measure()  # while the response is on its way to a connection that has closed
    monkeypatch.setattr(shared_account, "return_to_kernel", lambda: returns.append(True))

    memory.tick(monotonic())

    assert returns == [True]


def test_kept_memory_counts_in_every_gateway_until_its_gateway_is_down(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    first, second = (shared_account_of(shm, *names) for names in permutations(GATEWAYS))
    watchers, newcomer = Socket(second).charge, Socket(first).charge
    assert watchers.keep(CAPACITY * 3 // 4)
    second.measure()
    first.measure()

    assert first.traffic_capacity == CAPACITY // 4
    assert not newcomer.keep(CAPACITY // 8)
    shm.set("gateway-1", Cell.PID, 0)
    assert newcomer.keep(CAPACITY // 8)


def test_resting_gateway_gives_up_its_peak_when_another_needs_memory() -> None:
    resting, busy = shared_accounts(2, CAPACITY)
    resting.hold("a list", CAPACITY // 20)
    resting.hold("a list", 0)
    busy.hold("a list", CAPACITY * 4 // 5)
    assert resting.is_idle
    assert busy.is_full

    resting.tick(monotonic())

    busy.measure()
    assert not busy.is_full


def test_each_gateway_with_output_counts_the_copies_that_it_needs() -> None:
    memories = shared_accounts(4, CAPACITY)

    for memory in memories:
        Socket(memory).queue(CAPACITY // 5)
        memory.measure()

    assert memories[-1].is_nearly_overflowing


def test_a_cancelled_list_gives_up_its_turn_and_its_memory(member: Member) -> None:
    member.ask(RangeRequest(**ALL, limit=100))
    member.run(reading=False)
    cancelled, last = (member.ask(RangeRequest(**ALL, limit=100)) for _ in range(2))
    member.run(reading=False)
    member.run_due()  # the last tick has woken the first list

    cancelled.closed = True
    assert cancelled.on_close is not None
    cancelled.on_close()
    member.run()

    assert (cancelled.pieces, last.keys) == ([], keys(range(100)))


@pytest.mark.parametrize(
    ("operation", "fits"),
    [
        ({"request_range": ALL | {"limit": 5}}, True),
        ({"request_range": ALL | {"keys_only": True}}, True),
        ({"request_range": ALL | {"revision": 10**6}}, True),
        ({"request_delete_range": ALL}, True),
        ({"request_range": ALL}, False),
        ({"request_range": ALL | BY_MOD | {"limit": 5}}, True),
        ({"request_delete_range": ALL | {"prev_kv": True}}, False),
        ({"request_txn": {"compare": [ALL | {"target": "VALUE"}]}}, True),
        ({"request_txn": {"success": [{"request_range": ALL}], "failure": [FUTURE]}}, False),
    ],
)
def test_a_write_proceeds_only_if_what_it_reads_fits(
    member: Member, operation: dict[str, Any], fits: bool
) -> None:
    ranges = returned_ranges(TxnRequest(failure=[operation]))
    reads = TxnRequest(success=[{"request_range": each} for each in ranges])
    caller: Any = Caller(member.memories[0])
    written: list[bool] = []

    with member.driver.reader.view() as view:
        member.scans[0].start_measuring(
            caller, reads, WRITE_BYTES, view, lambda: written.append(True)
        )
    member.run()

    assert (bool(written), caller.status is None) == (fits, fits)


@pytest.mark.parametrize("kind", ["write", "history hash", "state hash"])
def test_a_crowd_of_other_long_reads_is_served_within_the_capacity(
    member: Member, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    begin_scan = reader.View.begin_scan  # a write takes one step in the caller's view
    monkeypatch.setattr(reader.View, "begin_scan", lambda view, read, _: begin_scan(view, read, 0))
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.STEP_SECONDS", 60.0)
    monkeypatch.setattr(piece_cache, "KEYS_MIN", KEYS)  # as with large values, none are shared
    monkeypatch.setattr(history_hash, "ROWS_MAX", 40)
    monkeypatch.setattr(windows, "WINDOW_KEYS", 40)
    scans, answers = member.scans[0], []
    reads = TxnRequest(success=[{"request_range": ALL | {"limit": 40}}] * 2)
    member.callers += (Caller(member.memories[0]) for _ in range(40))

    def answer(*found: int) -> None:
        answers.append(found)

    tracemalloc.start()
    for caller in member.callers:
        with member.driver.reader.view() as view:
            if kind == "write":
                scans.start_measuring(caller, reads, CAPACITY, view, answer)
            elif kind == "history hash":
                scans.start_hash(caller, 0, view, answer)
            else:
                scans.start_state_hash(caller, 0, answer)
    member.run()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert (len(answers), len(set(answers))) == (40, 1)
    assert peak < 3 * CAPACITY


def test_a_write_is_measured_while_a_large_response_is_unread(member: Member) -> None:
    listed = member.ask(RangeRequest(**ALL, limit=100))
    member.run(reading=False)
    caller: Any = Caller(member.memories[0])
    reads, written = TxnRequest(success=[{"request_range": ALL | {"limit": 100}}]), []

    with member.driver.reader.view() as view:
        member.scans[0].start_measuring(caller, reads, CAPACITY, view, lambda: written.append(True))
    member.run(reading=False)

    assert (written, listed.unsent > 100 * VALUE_BYTES) == ([True], True)


def test_a_write_that_reads_little_does_not_queue_behind_lists(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trouped.actors.gateway.kv.scans.STEP_SECONDS", 60.0)
    scans, written = member.scans[0], []
    caller: Any = Caller(member.memories[0])
    few, many = (TxnRequest(success=[{"request_range": ALL | {"limit": n}}]) for n in (2, 100))

    with member.driver.reader.view() as view:
        scans.start_measuring(caller, few, WRITE_BYTES, view, lambda: written.append("few"))
        with pytest.raises(EtcdError, match="nothing was written"):
            scans.start_measuring(caller, many, WRITE_BYTES, view, lambda: written.append("many"))
        assert (len(scans), written) == (0, [])
    member.run()

    assert written == ["few"]


@pytest.mark.parametrize("fault", ["frozen", "down", "restarting"])
def test_a_failed_gateway_does_not_hold_up_the_others(
    member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr(other_gateway, "FROZEN_SECONDS", 3600.0)
    shm = make_shm(tmp_path)
    member.use(shared_account_of(shm, *GATEWAYS))
    failed = GatewayStateWriter(shm, "gateway-1")
    failed.traffic_bytes, failed.list_queued_ns = CAPACITY * 31 // 32, 1
    member.memories[0].measure()
    queued = member.ask(RangeRequest(**ALL, limit=8))
    member.run()
    failed.traffic_bytes = 2 * CAPACITY
    member.run()
    page = member.ask(RangeRequest(**ALL, limit=8))
    member.run()
    assert (queued.closed, page.closed) == (False, False)

    if fault == "frozen":
        monkeypatch.setattr(other_gateway, "FROZEN_SECONDS", 0.0)
    elif fault == "down":
        shm.set("gateway-1", Cell.PID, 0)
    else:
        shm.set("gateway-1", Cell.STATE, State.STARTING)
    member.run()

    assert queued.keys == page.keys == keys(range(8))


def test_a_large_txn_of_single_keys_is_left_to_a_scan(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "TXN_BYTES_MAX", 10 * VALUE_BYTES)
    gets = [{"request_range": {"key": key}} for key in keys(range(20))]

    with member.driver.reader.view() as view:
        assert view.txn(TxnRequest(success=gets[:8])) is not None
        assert view.txn(TxnRequest(success=gets)) is None


def test_the_json_of_a_list_in_pieces_is_that_of_the_whole(member: Member) -> None:
    ranges = [ALL | {"limit": 30}, {"key": b"none"}, ALL | {"count_only": True}, {"key": b"k001"}]
    never = {"key": b"k000", "result": "EQUAL", "target": "VERSION", "version": 9}
    operations = [{"request_range": each} for each in ranges]
    listed = member.ask(RangeRequest(**ALL, limit=70))
    txns = [
        member.ask(TxnRequest(success=operations)),
        member.ask(TxnRequest(compare=[never], failure=operations[::-1])),
    ]

    member.run()

    for kind, call in ((RangeResponse, listed), *((TxnResponse, txn) for txn in txns)):
        data = b"".join(call.pieces)
        texts = response_texts(kind, call.pieces, len(data))
        assert b"".join(texts) == to_json(kind.FromString(data))


def test_a_gateways_page_caches_leave_room_for_the_process_itself() -> None:
    caches_kib = READER_CACHE_KIB + scan.POOL_MAX * scan.CACHE_KIB + events.CACHE_KIB

    assert GATEWAY_BYTES - (caches_kib << 10) >= 16 << 20


def test_a_shortage_frees_the_cached_pages_of_gets_and_of_lists(member: Member) -> None:
    member.ask(RangeRequest(**ALL, limit=100))
    member.run()
    with member.driver.reader.view() as view:
        for key in keys(range(KEYS)):
            view.range(RangeRequest(key=key))
    memory, before = member.memories[0], apsw.memory_used()

    memory.hold(member, CAPACITY)
    memory.tick(monotonic())

    assert before - apsw.memory_used() > (KEYS + 100) * VALUE_BYTES


def test_dropped_output_counts_until_it_is_freed() -> None:
    (memory,) = shared_accounts(1, CAPACITY)
    stalled = Caller(memory)
    stalled.charge.prepare(CAPACITY)
    stalled.queue(1)

    memory.tick(monotonic() + 2 * STALLED_SECONDS)
    memory.measure()

    assert stalled.is_dropped
    assert memory.is_full


def test_leases_take_memory_from_clients_but_at_most_half() -> None:
    (memory,) = shared_accounts(1, CAPACITY)
    assert memory.may_grant_lease()

    memory.leases = CAPACITY
    memory.measure()

    assert not memory.may_grant_lease()
    assert memory.traffic_capacity == CAPACITY // 2


def test_growth_skips_the_other_checks_only_while_memory_is_ample() -> None:
    (memory,) = shared_accounts(1, CAPACITY)
    assert memory.grow(1)

    memory.hold("a list", CAPACITY // 2)

    assert not memory.grow(1)
