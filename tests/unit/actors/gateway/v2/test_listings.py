"""Large v2 responses are sent as fast as they are read, and share one memory limit."""

import json
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from time import monotonic
from typing import Any

import pytest

from tests.support.actors.accounts import Socket, gateway_account
from tests.support.kv.v2_driver import TreeDriver
from trouped.actors.gateway.v2 import listings
from trouped.actors.gateway.v2.listings import V2Listings
from trouped.actors.shared.sqlite_wal_reset import HOLD_EVERY_SECONDS, HOLD_SECONDS, ListingGate
from trouped.api.v2.responses import get_texts
from trouped.kv.v2.errors import V2Error
from trouped.kv.v2.node import ROOT
from trouped.net.memory.account import STALLED_SECONDS
from trouped.storage.read import scan, v2_scan

FILES = 20
FILE_BYTES = 50_000


class Get:
    """A request whose client reads what it is sent, or does not."""

    method = "GET"

    def __init__(self, *, reads: bool = True) -> None:
        self.reads = self.writable = reads
        self.received = b""
        self.closed = False
        self.on_close: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None

    def begin(self, response: Any) -> None:
        assert response.status == 200

    def write(self, data: bytes) -> None:
        self.received += data
        self.writable = False

    def end(self) -> None:
        self.closed = True

    def take(self) -> None:
        """Read what was sent."""
        self.writable = True
        if self.on_writable is not None:
            self.on_writable()


class Harness:
    """A directory of a megabyte, and the listings of one gateway."""

    def __init__(self, directory: Path) -> None:
        self.tree = TreeDriver("sqlite", directory)
        for number in range(FILES):
            self.tree.set(f"/{number:02}", value="v" * FILE_BYTES)
        self.due: deque[Callable[[], None]] = deque()
        self.timers: list[Callable[[], None]] = []
        self.now, self.rest_until_ns = 100.0, 0
        self.gate = ListingGate(lambda: self.rest_until_ns, lambda: self.now)
        self.memory, self.is_trusted = gateway_account(), True
        self._start()

    def _start(self) -> None:
        reader = self.tree.driver.reader  # type: ignore[attr-defined]
        self.listings = V2Listings(
            reader,
            self.due.append,
            lambda _, call: self.timers.append(call),
            self.gate,
            self.memory,
            lambda: self.is_trusted,
        )

    def run(self) -> None:
        while self.due:
            self.due.popleft()()

    def limit(self, listings: float) -> None:
        """Let the memory be full with this many listings."""
        self.memory = gateway_account(int(listings * FILES * FILE_BYTES * 16 / 13))
        self._start()

    def tick(self, seconds: float = 0.0) -> None:
        """Run the gateway's timer as if `seconds` had passed."""
        self.memory.tick(monotonic() + seconds)
        self.run()

    def want_reset(self) -> None:
        """Ask long reads to pause, as the applier does when the SQLite WAL is too long."""
        self.rest_until_ns = int((self.now + 1) * 1e9)

    def ask(self, get: Any, *, run: bool = True) -> list[V2Error]:
        """Start a listing and, with `run`, run it until it blocks. Return its errors."""
        refusals: list[V2Error] = []
        get.socket = Socket(self.memory)
        get.charge, get.socket.unsent = get.socket.charge, int(not get.reads)
        self.listings.start(
            get,
            0,
            lambda reads: get_texts(reads, ROOT, 0, recursive=True),
            lambda index: (("X-Etcd-Index", str(index)),),
            lambda error, index: refusals.append(error),
        )
        if run:
            self.run()
        return refusals


@pytest.fixture(params=[0.0, 60.0], ids=["many steps", "one step"])
def harness(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Harness]:
    monkeypatch.setattr(scan, "STEP_SECONDS", request.param)
    made = Harness(tmp_path)
    yield made
    made.tree.driver.close()


def test_a_doubt_about_the_data_ends_a_listing_that_has_begun(harness: Harness) -> None:
    refusals = harness.ask(get := Get(), run=False)

    harness.is_trusted = False
    harness.run()

    assert get.received == b""
    assert "corrupt cluster" in str(*refusals)


def test_a_response_is_sent_in_pieces(harness: Harness) -> None:
    get = Get()

    assert harness.ask(get) == []
    pieces = 1
    while not get.closed:
        get.take()
        pieces += 1

    assert len(json.loads(get.received)["node"]["nodes"]) == FILES
    assert pieces == -(-len(get.received) // v2_scan.PIECE_BYTES)


def test_a_response_frees_its_pieces_as_they_are_sent(harness: Harness) -> None:
    harness.ask(get := Get())
    before = get.charge.share.prepared

    get.take()

    assert get.charge.share.prepared == before - v2_scan.PIECE_BYTES > 0


def test_the_body_of_a_head_request_is_dropped_and_not_copied(harness: Harness) -> None:
    get = Get()
    get.method = "HEAD"

    assert harness.ask(get) == []
    assert (get.closed, get.received, get.charge.share.prepared) == (True, b"", 0)


def test_a_listing_waits_while_unread_responses_fill_the_memory(harness: Harness) -> None:
    harness.limit(1.5)
    lazy, other, waiting = Get(reads=False), Get(reads=False), Get()

    assert [harness.ask(get) for get in (lazy, other)] == [[], []]
    harness.tick()
    assert harness.ask(waiting) == []
    harness.tick()
    assert not waiting.received

    for get in (lazy, other):
        get.closed = True
        if get.on_close is not None:
            get.on_close()
    harness.tick()
    assert waiting.received


def test_a_stalled_response_is_dropped_to_make_room(harness: Harness) -> None:
    harness.limit(2.5)
    gets = [Get(reads=False), Get(reads=False), Get(reads=False)]
    assert [harness.ask(get) for get in gets] == [[], [], []]

    harness.tick()
    assert not any(get.socket.is_dropped for get in gets)
    harness.tick(STALLED_SECONDS + 1)
    assert [get.socket.is_dropped for get in gets] == [True, False, False]


def test_what_is_too_long_by_itself_is_refused(harness: Harness) -> None:
    harness.limit(0.5)

    (error,) = harness.ask(Get())

    assert error.cause.startswith(b"etcdserver: response is too large: this member has memory for")


def test_listings_in_progress_end_and_new_ones_wait_for_the_wal_reset(harness: Harness) -> None:
    started, waiting = Get(), Get()
    harness.ask(started, run=False)
    harness.due.popleft()()
    harness.want_reset()

    harness.ask(waiting)
    assert started.received
    assert not waiting.received

    harness.rest_until_ns = 0
    harness.timers.pop()()
    harness.run()
    assert waiting.received


def test_listings_wait_only_part_of_the_time_if_the_wal_cannot_be_reset(harness: Harness) -> None:
    closed = []
    for seconds in (0, HOLD_SECONDS - 1, HOLD_SECONDS, HOLD_EVERY_SECONDS):
        harness.now = 100.0 + seconds
        harness.want_reset()
        closed.append(harness.gate.is_closed())
    harness.now += 10  # the applier has stopped asking

    assert closed == [True, True, False, True]
    assert not harness.gate.is_closed()


def test_listings_over_the_limit_are_queued(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listings, "RUNNING_MAX", 1)
    gets = [Get() for _ in range(4)]

    refusals = [len(harness.ask(get, run=False)) for get in gets]
    harness.run()

    assert not any(refusals)
    assert all(get.received for get in gets)
