"""The account of a server with little memory, through every protocol, on a virtual clock."""

import gc

import pytest
from ngh2 import Configuration, Connection, Role
from wsproto import ConnectionType, WSConnection
from wsproto.events import Request as Handshake

from tests.support.api.connections import held_of, make_server
from tests.support.api.fake_loop import Loop, Transport
from tests.support.api.wire import frame, http2_frame
from trouped.api.json.codec import to_json
from trouped.api.json.gateway import JsonGateway
from trouped.environment import env
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import KEY_NOT_FOUND
from trouped.net.grpc.call import STREAM_UNREAD
from trouped.net.grpc.connection import Limits
from trouped.net.grpc.router import method_of
from trouped.net.grpc.rpcs import RPCS
from trouped.net.http.routes import HttpRoutes
from trouped.net.memory.account import STALLED_SECONDS, STALLED_SECONDS_MIN, Account
from trouped.net.server import ClientProtocol

RANGE, WATCH = RPCS["KV/Range"], RPCS["Watch/Watch"]
UNIT = 256 << 10  # a 16th of the capacity
LIMITS = Limits(http1_body_bytes_max=4 * UNIT)
TICK = 0.02
AT_ONCE = 1 << 30
EVENT = pb.WatchResponse(header={"revision": 1}, cancel_reason="#" * 50_000).SerializeToString()


class Server:
    """Keeps each Range in `calls`, and each Watch in `streams`."""

    def __init__(self):
        self.loop, self.clients, self.calls, self.streams = Loop(), [], [], []
        self.account = Account(16 * UNIT, self.loop.call_later, lambda *_, **__: None)
        self.answers = False
        self.peak = self.ranges = 0
        router = {
            RANGE.path: method_of(RANGE, self._range),
            WATCH.path: method_of(WATCH, lambda call: Producer(self, call)),
        }
        gateway = JsonGateway(
            router,
            lambda *_: None,
            identify=lambda _: None,
            message_bytes_max=Limits().message_bytes_max,
            max_txn_ops=128,
            soon=self.loop.call_soon,
            later=self.loop.call_later,
        )
        routes = HttpRoutes()
        routes.websockets = ("/v3/",)
        routes.add("/v3/", gateway.handle, "POST", "GET")
        self.net = make_server(
            self.loop, router, routes, LIMITS, self.loop.clock, account=self.account
        )

    def _range(self, call, message):
        self.ranges += 1
        if self.answers:
            call.reply(b"")
        else:
            self.calls.append(call)

    def held(self):
        """Return what is still charged once the handlers have dropped their calls."""
        self.run()
        self.calls, self.streams = [], []
        return held_of(self.account)

    def settle(self):
        self.peak = max(self.peak, self.account._traffic())
        while self.loop.ready:
            self.loop.ready.popleft()()

    def run(self, seconds=3 * TICK):
        for _ in range(round(seconds / TICK)):
            for client in self.clients:
                client.step()
            self.loop.advance(TICK)
            self.settle()


class Producer:
    """Sends `left` events, whenever there is room."""

    def __init__(self, server, call):
        self.call, self.left, self.is_cancelled = call, 0, False
        self.on_message = self.on_half_close = lambda *_: None
        server.streams.append(self)

    def on_cancel(self):
        self.is_cancelled = True

    def on_drain(self, more=0):
        self.left += more
        while self.left and self.call.has_room(len(EVENT)):
            self.left -= 1
            self.call.send(EVENT)


class Http1(Transport):
    """A client and its socket. It sends `burst` bytes at once, and the rest at `send_rate`."""

    def __init__(self, server, burst=AT_ONCE, send_rate=0, read_rate=AT_ONCE):
        super().__init__(server.loop, protocol := ClientProtocol(server.net))
        self.server, self.protocol, self.share = server, protocol, protocol._charge.share
        self.credit, self.send_rate, self.read_rate = burst, send_rate, read_rate
        self.unsent, self.output = bytearray(), bytearray()
        protocol.connection_made(self)
        server.clients.append(self)

    def get_write_buffer_size(self):
        return len(self.written)

    def write(self, data):
        super().write(data)
        if len(self.written) > UNIT // 4:
            self.protocol.pause_writing()

    def step(self):
        self.credit += round(self.send_rate * TICK)
        size = round(self.read_rate * TICK)
        self.read(bytes(self.written[:size]))
        del self.written[:size]
        if not (self.written or self.closing):
            self.protocol.resume_writing()
        while self.unsent and self.credit and not (self.paused or self.closing):
            self.protocol.read_bytes = 16_000  # as after the first few reads
            buffer = self.protocol.get_buffer(-1)
            size = min(len(self.unsent), self.credit, len(buffer))
            buffer[:size] = self.unsent[:size]
            del self.unsent[:size]
            self.credit -= size
            self.protocol.consume(size)
            self.server.settle()

    def read(self, data):
        self.output += data

    def ask(self, size=1, rpc=RANGE, timeout="1H", body=None, count=1):
        body = body or self.encode(size if rpc is RANGE else 0)
        for _ in range(count):
            self.request(rpc, body, timeout)
        return self

    def encode(self, size):
        return to_json(pb.RangeRequest(key=bytes(size * 3 // 4)))

    def request(self, rpc, body, timeout):
        head = f"POST /v3/{rpc.json[0]} HTTP/1.1\r\nHost: x\r\nGrpc-Timeout: {timeout}\r\n"
        self.unsent += f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body

    def is_refused(self):
        return self.closing or b"too many requests" in self.output.lower()


class WebSocket(Http1):
    def request(self, rpc, body, timeout):
        handshake = Handshake(host="x", target=f"/v3/{rpc.json[0]}")
        self.unsent += WSConnection(ConnectionType.CLIENT).send(handshake)
        size = len(body)
        length = b"\xff" + size.to_bytes(8) if size >> 16 else b"\xfe" + size.to_bytes(2)
        length = bytes([128 + size]) if size < 126 else length
        self.unsent += b"\x81" + length + bytes(4) + body  # a mask of zeros


class Http2(Http1):
    def __init__(self, *arguments, **rates):
        super().__init__(*arguments, **rates)
        self.engine = Connection(Role.CLIENT, Configuration(peer_max_concurrent_streams=10_000))
        self.engine.initiate_connection()

    def step(self):
        for _ in range(1 if self.send_rate or self.read_rate < AT_ONCE else 8):  # round trips
            super().step()

    def read(self, data):
        self.engine.receive_data(data)
        for event in self.engine.events():
            self.output += getattr(event, "data", b"") or repr(event).encode()
        self.unsent += self.engine.data_to_send()

    def request(self, rpc, body, timeout):
        is_grpc = isinstance(self, Grpc)
        path, kind = (rpc.path.decode(), "grpc") if is_grpc else (f"/v3/{rpc.json[0]}", "json")
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "x"}
        fields |= {"content-type": f"application/{kind}", "grpc-timeout": timeout}
        fields["content-length"] = str(len(body))
        headers = [(name.encode(), value.encode()) for name, value in fields.items()]
        self.stream = self.engine.send_request(headers)
        self.engine.send_data(self.stream, body, end_stream=True)


class Grpc(Http2):
    def encode(self, size):
        return frame(pb.RangeRequest(key=bytes(size)).SerializeToString())


@pytest.fixture(params=[Grpc, Http2, Http1, WebSocket])
def connect(request):
    return request.param


@pytest.fixture
def server(monkeypatch):
    """A server whose account must return to zero, without the garbage collector."""
    server = Server()
    monkeypatch.setattr(env, "monotonic", server.loop.clock)
    gc.disable()
    yield server
    for client in server.clients:
        client.close()
    held = server.held()
    gc.enable()
    assert held == (0, 0, 0, 0, 0)
    assert not any(client.share.incomplete for client in server.clients)


LARGE = pb.RangeResponse(kvs=[{"key": bytes(UNIT)}]).SerializeToString()
ENDS = {
    "reply": lambda call: call.reply(b""),
    "large reply": lambda call: call.reply([LARGE]),
    "error": lambda call: call.fail(KEY_NOT_FOUND),
    "exception": lambda call: call.abort(),
}


@pytest.mark.parametrize("size", [1, UNIT])
@pytest.mark.parametrize("end", ENDS)
def test_a_request_is_charged_until_it_has_ended(server, connect, size, end):
    charge = connect(server).ask(size).protocol._charge
    server.run()
    assert sum(held_of(server.account)) > charge._kept + size
    ENDS[end](server.calls[0])
    assert server.held() == (charge._kept, 0, 0, 0, 0)


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_call_that_a_queue_keeps_is_charged_unless_it_was_answered(server, is_answered):
    client = Grpc(server).ask(timeout="1S")
    server.run()
    if is_answered:
        server.calls[0].reply(b"")
    server.run(1.1)
    assert (client.share.requests == 0) == is_answered


@pytest.mark.parametrize("rpc", [RANGE, WATCH], ids=["unary", "stream"])
@pytest.mark.parametrize("connect", [Grpc, Http2, Http1])
def test_an_expired_or_cancelled_call_frees_its_memory(server, connect, rpc):
    client = connect(server).ask(UNIT, rpc, timeout="1S")
    server.run(1.1)
    if connect is not Http1:
        client.ask(UNIT, rpc).step()
        client.engine.reset_stream(client.stream)
    assert server.held() == (client.protocol._charge._kept, 0, 0, 0, 0)


@pytest.mark.parametrize("rpc", [RANGE, WATCH], ids=["unary", "stream"])
@pytest.mark.parametrize("body", [b"\1{", b"\1" * UNIT], ids=["short", "long"])
def test_a_malformed_request_frees_its_memory(server, connect, rpc, body):
    connect(server).ask(rpc=rpc, body=body)
    assert server.held()[1:] == (0, 0, 0, 0)


def test_input_of_a_stream_is_not_kept_once_it_has_been_handled(server, connect):
    connect(server).ask(rpc=WATCH)
    server.run()
    kept, (stream,) = server.account.kept, server.streams

    assert stream.call.charge.add(1000)
    stream.on_drain(1)
    stream.call.charge.remove(1000)

    assert (server.account.kept, server.account.requests) == (kept, 0)


def test_greedy_clients_cannot_keep_all_memory(server, connect):
    greedy = Grpc(server).ask(rpc=WATCH, count=2000)
    server.run()
    assert greedy.is_refused()
    modest = connect(server).ask(rpc=WATCH)
    server.run()
    crowd = [Grpc(server).ask(rpc=WATCH) for _ in range(30)]
    server.run()
    kept = server.account.kept
    next(one for one in server.streams if one.call.charge.share is modest.share).on_drain(1)
    server.run()

    assert 12 * UNIT < kept <= 13 * UNIT
    assert crowd[-1].is_refused()
    assert modest.output.count(b"#") == 50_000


def test_requests_beyond_the_limit_are_refused_but_not_those_of_a_modest_client(server, connect):
    greedy = Grpc(server).ask(20_000, count=100)
    server.run(0.2)
    before = server.ranges
    modest = connect(server).ask(1000)
    server.run()
    assert greedy.is_refused()
    assert (modest.is_refused(), server.ranges) == (False, before + 1)

    crowd = [connect(server).ask(20_000) for _ in range(15)]
    server.run()
    assert crowd[-1].is_refused()
    assert 6 * UNIT < server.account.requests <= 7 * UNIT


@pytest.mark.parametrize("connect", [Grpc, Http2, Http1])
def test_a_refused_request_gets_the_error_of_etcd(server, connect):
    crowd = [connect(server).ask(20_000) for _ in range(60)]
    server.run()
    assert b"etcdserver: too many requests" in crowd[-1].output


@pytest.mark.parametrize("connect", [Grpc, Http2, Http1])
def test_large_requests_wait_until_earlier_ones_are_answered(server, connect):
    clients = [connect(server).ask(UNIT) for _ in range(8)]
    server.run(2 * STALLED_SECONDS)
    assert 2 * UNIT < server.account.uploads <= 5 * UNIT
    assert server.account.waiting_uploads

    server.answers = True
    while server.calls:
        server.calls.pop().reply(b"")
    server.run(1)

    assert server.ranges == 8
    assert not any(b"too many" in client.output.lower() for client in clients)


@pytest.mark.parametrize("connect", [Grpc, pytest.param(Http2, marks=pytest.mark.long)])
def test_a_thousand_large_requests_on_one_connection_all_finish(server, connect):
    server.answers, server.account.capacity = True, 192 << 20
    connect(server).ask(150_000, count=1000)

    server.run(1)

    assert server.ranges == 1000
    assert server.peak < server.account.capacity


@pytest.mark.parametrize(("rate", "is_dropped"), [(0, True), (1000, True), (10_000, False)])
def test_a_stalled_upload_is_dropped_if_another_waits(server, connect, rate, is_dropped):
    slow = connect(server, 300_000, rate).ask(3 * UNIT)
    server.run(2 * STALLED_SECONDS)
    assert not slow.closing

    waiting = connect(server).ask(3 * UNIT)
    server.run(STALLED_SECONDS + 1)

    assert (slow.closing, bool(server.ranges), waiting.closing) == (is_dropped, is_dropped, False)
    slow.close()  # a disconnect frees the memory too
    server.run()
    assert server.ranges == 1


def test_a_pause_of_the_server_does_not_count_against_an_upload(server, connect):
    steady = connect(server, 100_000, 500_000).ask(3 * UNIT)
    server.run()
    connect(server).ask(3 * UNIT)
    server.run(0.2)

    for _ in range(2):  # the first poll still finds progress
        server.loop.advance(2 * STALLED_SECONDS)
        server.settle()

    assert not steady.closing


def test_slow_uploads_of_unknown_length_do_not_delay_a_large_request(server):
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    for _ in range(3):
        Http1(server, 40_000, 20_000).unsent += head + b"%x\r\n" % UNIT + bytes(UNIT)
    server.run()

    Grpc(server).ask(UNIT)
    server.run()

    assert server.ranges == 1


def readers(server, connect, count, rate=AT_ONCE):
    clients = [connect(server, read_rate=rate).ask(rpc=WATCH) for _ in range(count)]
    server.run()
    return clients


@pytest.mark.parametrize(
    ("units", "seconds"), [(11, None), (13, STALLED_SECONDS), (15, STALLED_SECONDS_MIN)]
)
def test_a_stalled_reader_is_dropped_the_sooner_the_less_memory_is_left(
    server, connect, units, seconds
):
    (stalled,), (steady,) = readers(server, connect, 1, 0), readers(server, connect, 1, 20_000)
    for _ in range(units * UNIT // len(EVENT) - 8):
        server.streams[0].call.send(EVENT)
    server.streams[1].on_drain(8)

    server.run((seconds or 2 * STALLED_SECONDS) - 0.2)
    assert not stalled.closing
    server.run(0.5)

    assert (stalled.closing, steady.closing) == (bool(seconds), False)


def test_a_stream_has_no_room_until_its_client_reads(server, connect):
    (client,) = readers(server, connect, 1, 0)
    server.streams[0].on_drain(30)
    server.run(1)
    assert LIMITS.stream_queue_bytes <= client.protocol.unsent_bytes() < 3 * UNIT

    client.read_rate = AT_ONCE
    server.run(1)
    assert client.output.count(b"#") == 30 * 50_000


def test_producers_pause_so_that_all_steady_readers_get_their_events(server, connect):
    clients = readers(server, connect, 40, 500_000)
    for stream in server.streams:
        stream.on_drain(5)
    assert any(stream.left == 5 for stream in server.streams)

    server.run(3)

    assert [client.output.count(b"#") for client in clients] == [5 * 50_000] * 40
    assert server.peak <= 17 * UNIT


def test_a_producer_that_does_not_ask_is_ended(server, connect):
    greedy, modest = readers(server, connect, 2)
    for _ in range(100):
        server.streams[0].call.send(EVENT)
    server.streams[1].on_drain(1)

    server.run(1)

    assert server.peak <= 18 * UNIT
    assert [stream.is_cancelled for stream in server.streams] == [True, False]
    assert STREAM_UNREAD.text.encode() in greedy.output if connect is Grpc else greedy.closing
    assert modest.output.count(b"#") == 50_000


def test_unfinished_header_blocks_are_charged_and_their_clients_dropped(server):
    clients = [Grpc(server) for _ in range(40)]
    server.run()
    for client in clients:
        client.unsent += http2_frame(1, 0, 1, b"\x83")  # HEADERS without END_HEADERS
    server.run()
    assert 0 < sum(client.closing for client in clients) < len(clients)

    modest = Grpc(server).ask()
    server.run(STALLED_SECONDS + 1)
    assert server.account.requests < 4 * UNIT
    assert (server.ranges, modest.closing) == (1, False)


def test_requests_behind_an_endless_response_keep_their_memory_only_until_it_is_needed(server):
    pipelining, modest = (Http1(server).ask(rpc=WATCH).ask(size) for size in (2 * UNIT, 1))
    server.run(2 * STALLED_SECONDS)
    assert not pipelining.closing

    Grpc(server).ask(2 * UNIT)
    server.run(STALLED_SECONDS + 1)

    assert (pipelining.closing, modest.closing) == (True, False)
    assert len(server.calls) == 1


def test_a_client_whose_pipelined_requests_were_all_handled_is_not_stalled(server):
    pipelining = Http1(server).ask(20_000, count=2)
    server.run()
    server.calls[0].reply(b"")
    for _ in range(2):  # the second must wait for memory
        Grpc(server).ask(2 * UNIT)
    server.run(2 * STALLED_SECONDS)

    assert server.account.waiting_uploads
    assert not pipelining.closing


def test_an_upload_is_not_stalled_while_it_waits_for_its_turn(server):
    waiting = Http1(server, burst=UNIT).ask(2 * UNIT)
    server.run()
    waiting.protocol.wait_for_turn(waits=True)
    Grpc(server).ask(2 * UNIT)

    server.run(2 * STALLED_SECONDS)
    assert not waiting.closing

    waiting.protocol.wait_for_turn(waits=False)
    server.run(STALLED_SECONDS + 1)
    assert waiting.closing
