"""Large requests share a bounded memory, and quick clients do not wait for slow ones."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import Request as Handshake

from tests.support.api.connections import make_http1
from tests.support.api.wire import ECHO, LATER, Clock, Wire, frame
from trouped.api.json import websocket
from trouped.kv.errors import Code
from trouped.net.grpc.connection import Limits
from trouped.net.http.routes import HttpRoutes
from trouped.net.http.upload_budget import (
    POLL_SECONDS,
    QUICK_STEP_SECONDS,
    REFUSAL_SECONDS,
    STALL_SECONDS,
    Upload,
    UploadBudget,
)

MESSAGE = bytes(500_000)
CAPACITY = 1_000_000
PIECE = 16_000
WINDOW = Limits().stream_window


class Server:
    """A budget on a virtual clock, and the clients that share it."""

    def __init__(self, capacity: int = CAPACITY) -> None:
        self.clock = Clock()
        self.is_congested = False
        self.clients: list[Client] = []
        self.timers: list[Callable[[], None]] = []
        self.budget = UploadBudget(
            capacity, lambda: self.is_congested, self.clock, lambda _, due: self.timers.append(due)
        )
        self.peak_bytes = 0

    def run(self, seconds: float = POLL_SECONDS) -> None:
        for _ in range(round(seconds / POLL_SECONDS)):
            for client in self.clients:
                client.step()
            held = sum(client.held for client in self.clients)
            self.peak_bytes = max(self.peak_bytes, held)
            self.clock.now += POLL_SECONDS
            timers, self.timers = self.timers, []
            for due in timers:
                due()

    def is_within_bounds(self) -> bool:
        free = len(self.clients) * (WINDOW + PIECE)
        return self.peak_bytes <= 3 * (CAPACITY + len(MESSAGE)) + free


class Client:
    """Sends one MESSAGE: `burst` bytes at once, and the rest at `rate` bytes per second."""

    payload = MESSAGE

    def __init__(self, server: Server, burst: int = 2 * len(MESSAGE), rate: int = 0) -> None:
        self.received: list[bytes] = []
        self.routes = HttpRoutes()
        self.routes.add("/put", lambda request: self.received.append(request.body), "POST")
        self.sent, self._ready, self._rate = 0, burst, rate
        self.connect(server)
        server.clients.append(self)

    def step(self) -> None:
        self._ready += round(self._rate * POLL_SECONDS)
        while self.may_send() and (piece := self.payload[self.sent : self._ready][:PIECE]):
            self.sent += len(piece)
            self.send(piece)

    @property
    def held(self) -> int:
        return 0 if self.received or self.is_refused() else self.sent


class Grpc(Client):
    payload = frame(MESSAGE)

    def connect(self, server):
        self.wire = Wire(upload_budget=server.budget, http_routes=self.routes)
        self.wire.service.waiting = self
        self.connection, self.stream = self.wire.server, self.open()

    def open(self):
        return self.wire.open(LATER)

    def append(self, waiting):
        self.received.append(waiting[1])

    def may_send(self):
        if self.connection.dirty:
            self.wire.exchange()
        return not (self.wire.answers[self.stream].closed or self.wire.client.queued_body_size())

    def send(self, piece):
        self.wire.client.send_data(self.stream, piece, end_stream=self.sent == len(self.payload))
        self.wire.exchange()

    def is_refused(self):
        answer = self.wire.answers[self.stream]
        return answer.closed and answer.code == Code.RESOURCE_EXHAUSTED


class Http2(Grpc):
    payload = MESSAGE

    def open(self):
        length = (b"content-length", b"%d" % len(MESSAGE))
        return self.wire.open(b"/put", length, content_type=b"application/json")

    def is_refused(self):
        return self.wire.answers[self.stream].headers.get(b":status") == b"429"


class Http1(Client):
    def connect(self, server):
        self.connection = make_http1(
            self.routes, Limits(), server.clock, upload_budget=server.budget
        )
        self.output = b""
        self.send(self.open())

    def open(self):
        return b"POST /put HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(MESSAGE)

    def may_send(self):
        if self.connection.dirty:  # the server looks at `reading` only in a flush
            self.send(b"")
        return self._is_read and not self.connection.closed

    def send(self, piece):
        if piece:
            self.connection.receive(piece)
        self.output += self.connection.data_to_send()
        self._is_read = self.connection.reading

    def is_refused(self):
        return self.output.startswith(b"HTTP/1.1 429")


class WebSocket(Http1):
    payload = b"\x82\xff" + len(MESSAGE).to_bytes(8) + bytes(4) + MESSAGE  # a mask of zeros

    def open(self):
        self.routes.websockets = ("/socket",)
        self.routes.add("/socket", self._accept)
        return WSConnection(ConnectionType.CLIENT).send(Handshake(host="x", target="/socket"))

    def _accept(self, request):
        websocket.accept(request, self.received.append)

    def is_refused(self):
        return self.connection.closed


@pytest.fixture(params=[Grpc, Http2, Http1, WebSocket])
def connect(request):
    return request.param


@pytest.mark.parametrize(("burst", "rate"), [(10, 0), (10, 400_000)], ids=["announced", "slow"])
def test_a_quick_client_does_not_wait_for_slow_ones(connect, burst, rate):
    server = Server()
    for _ in range(20):
        connect(server, burst, rate)

    for _ in range(3):
        server.run(0.3)
        quick = connect(server)
        server.run()
        assert quick.received == [MESSAGE]


def test_slow_clients_all_finish_in_bounded_memory(connect):
    server = Server()
    clients = [connect(server, 10, 800_000) for _ in range(20)]

    server.run(3)

    assert [client.received for client in clients] == [[MESSAGE]] * 20
    assert server.is_within_bounds()


@pytest.mark.parametrize("capacity", [0, CAPACITY])
def test_half_received_requests_do_not_deadlock(connect, capacity):
    server = Server(capacity)
    clients = [connect(server, 0, 10_000_000) for _ in range(20)]

    server.run(0.5)

    assert [client.received for client in clients] == [[MESSAGE]] * 20
    assert server.is_within_bounds()


@pytest.mark.parametrize("rate", [0, 20_000])
@pytest.mark.parametrize("burst", [100_000, 400_000])
def test_clients_that_slow_down_midway_lose_their_memory(connect, burst, rate):
    server = Server()
    crowd = [connect(server, burst, rate) for _ in range(40)]
    server.run(4 * QUICK_STEP_SECONDS)

    quick = connect(server)
    server.run(4 * REFUSAL_SECONDS)  # for those that hold memory now, not for the whole crowd

    assert quick.received == [MESSAGE]
    assert any(client.is_refused() for client in crowd)
    assert server.is_within_bounds()


def test_clients_that_keep_sending_are_not_refused_for_a_long_step(connect):
    server = Server(0)
    clients = [connect(server, WINDOW, 150_000) for _ in range(3)]

    server.run(10)

    assert [client.received for client in clients] == [[MESSAGE]] * 3


@pytest.mark.parametrize(("rate", "is_refused"), [(1000, True), (10_000, False)])
def test_a_stalled_upload_is_refused_if_a_slow_one_waits(connect, rate, is_refused):
    server = Server(0)
    stalled = connect(server, 100_000, rate)
    server.run(2 * STALL_SECONDS)
    assert not stalled.is_refused()
    connect(server)  # moves the first to the slow lane

    slow = connect(server, 10, 400_000)
    server.run(3 * STALL_SECONDS)

    assert (stalled.is_refused(), bool(slow.received)) == (is_refused, is_refused)


def test_a_disconnect_frees_the_memory_at_once(connect):
    server = Server(0)
    stalled, waiting = connect(server, 100_000), connect(server)
    server.run()
    assert not waiting.received

    stalled.connection.lost()
    waiting.step()

    assert waiting.received == [MESSAGE]


def test_large_requests_wait_while_the_server_is_congested(connect):
    server = Server()
    server.is_congested = True
    client = connect(server)
    server.run(2 * STALL_SECONDS)
    assert not client.received

    server.is_congested = False
    server.run(2 * POLL_SECONDS)

    assert client.received == [MESSAGE]
    assert not server.timers


def test_later_steps_wait_during_a_congestion_too():
    """Or the uploads that hold a first step would bring four times the capacity into the queue."""
    server = Server()
    upload = Upload(object(), 2500, 100, lambda: None, pytest.fail, server.budget.clock())
    server.budget.arrived(upload, 100)

    server.is_congested = True
    server.budget.arrived(upload, 500)
    server.run(2 * STALL_SECONDS)
    assert upload.allowed == 500

    server.is_congested = False
    server.run(2 * POLL_SECONDS)
    assert upload.allowed == 2500


def test_a_step_that_does_not_fit_waits_and_is_not_overtaken():
    budget = Server(capacity=1000).budget

    def begin(size: int, allowed: int) -> Upload:
        upload = Upload(object(), size, allowed, lambda: None, pytest.fail, budget.clock())
        budget.arrived(upload, allowed)
        return upload

    oldest, large, small = begin(500, 100), begin(1200, 100), begin(60, 10)
    budget.arrived(large, 500)
    budget.arrived(small, 50)
    newcomer = begin(20, 10)
    assert [one.allowed for one in (large, small, newcomer)] == [500, 50, 10]

    budget.release(oldest, large)
    assert [one.allowed for one in (small, newcomer)] == [60, 20]
    assert begin(1200, 240).allowed == 240


def send_large(wire: Wire, count: int) -> None:
    for _ in range(count):
        wire.send(wire.open(LATER), MESSAGE, end=True)
    wire.exchange()


def test_one_connection_may_send_far_more_than_fits_in_memory():
    wire = Wire(limits=Limits(assembly_bytes_max=5_000_000), upload_budget=Server().budget)

    send_large(wire, 40)

    assert [message for _, message in wire.service.waiting] == [MESSAGE] * 40


def test_a_stalled_upload_holds_up_no_small_call_and_gives_way_when_cancelled():
    stalled = Grpc(Server(0), 100_000)
    stalled.step()
    send_large(stalled.wire, 1)

    assert stalled.wire.call(ECHO, b"small").messages == [b"small"]
    assert not stalled.received

    stalled.wire.client.reset_stream(stalled.stream)
    stalled.wire.exchange()
    assert stalled.received == [MESSAGE]


def test_a_busy_connection_lets_another_have_its_turn():
    server = Server(0)
    server.is_congested = True
    busy = Grpc(server, 0)
    send_large(busy.wire, 10)
    other = Grpc(server)
    server.run()

    server.is_congested = False
    server.run()
    busy.step()

    assert 0 < len(busy.received) < 10
    other.step()
    assert other.received == [MESSAGE]
