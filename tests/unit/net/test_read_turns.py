"""The order in which the input of busy connections is handled. The clock is a fake."""

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from tests.support.api.connections import make_server
from tests.support.api.fake_loop import Loop, Transport
from trouped.net.http.http2 import PREFACE, Limits
from trouped.net.http.routes import HttpRoutes
from trouped.net.read_turns import QUEUED_BYTES, READ_BYTES_MIN, SLICE_SECONDS, ReadTurns
from trouped.net.server import ClientProtocol

BUFFER_BYTES = 1 << 18
SLICE_BYTES = 2000  # the input that takes one slice


class Server:
    """The turns, and the input in the order in which it was handled."""

    def __init__(self) -> None:
        self.buffer = memoryview(bytearray(BUFFER_BYTES))
        self.now = 0.0
        self.due: list[Callable[[], None]] = []
        self.handled: list[bytes] = []
        self.turns = ReadTurns(self.buffer, self.due.append, lambda: self.now)


class Socket:
    """A connection that has just received `data`."""

    read_bytes, connection, waits, byte_seconds = (
        BUFFER_BYTES,
        None,
        False,
        SLICE_SECONDS / SLICE_BYTES,
    )
    seconds_per_byte = byte_seconds

    def __init__(self, server: Server, data: bytes) -> None:
        self.server = server
        self.receive(data)

    def receive(self, data: bytes) -> None:
        self.server.buffer[: len(data)] = data
        self.server.turns.has_read(self, len(data))

    def consume(self, nbytes: int) -> None:
        self.server.handled.append(bytes(self.server.buffer[:nbytes]))
        self.server.now += nbytes * self.byte_seconds

    def wait_for_turn(self, *, waits: bool) -> None:
        self.waits = waits


def test_light_input_never_waits() -> None:
    server = Server()

    sockets = [Socket(server, b"x") for _ in range(10)]

    assert (len(server.handled), server.due) == (10, [])
    assert not any(socket.waits for socket in sockets)


def test_short_input_overtakes_and_each_slice_handles_one_long_input() -> None:
    server = Server()
    first, *others = inputs = [bytes([number]) * 2 * SLICE_BYTES for number in range(4)]
    sockets = [Socket(server, data) for data in (*inputs, b"short" * 20, b"ping")]

    waiting = []
    while server.due:
        server.due.pop()()
        waiting.append(sum(socket.waits for socket in sockets))

    assert server.handled == [first, b"ping", b"short" * 20, *others]
    assert waiting == [2, 1, 0]


def test_a_proxy_client_whose_identity_is_only_its_headers_takes_turns() -> None:
    class ProxySocket(Socket):
        connection = SimpleNamespace(peer="10.0.0.1:5000", identity=((b"token", b"secret"),))

    server = Server()
    sockets = [ProxySocket(server, bytes(2 * SLICE_BYTES)) for _ in range(3)]
    assert sockets[-1].waits
    while server.due:
        server.due.pop()()

    assert len(server.handled) == 3


def test_a_crowd_waits_for_its_turns_with_little_input_each() -> None:
    server = Server()
    reader, sizes = Socket(server, bytes(SLICE_BYTES)), []

    for _ in range(3000):
        sizes.append(len(server.turns.buffer_for(reader)))
        assert Socket(server, bytes(sizes[-1])).waits

    assert (sizes[0], sizes[-1]) == (BUFFER_BYTES, QUEUED_BYTES // 3000)
    assert sum(sizes) < 7 * QUEUED_BYTES


def test_size_of_a_read_follows_what_its_bytes_cost() -> None:
    server = Server()
    socket, sizes = Socket(server, b"x"), []
    for socket.byte_seconds in (Socket.byte_seconds, 0.0):
        for _ in range(8):
            server.turns.spent_seconds = 0.0
            socket.receive(bytes(socket.read_bytes))
        sizes.append(socket.read_bytes)

    assert sizes == [READ_BYTES_MIN, BUFFER_BYTES]


def test_only_short_input_passes_a_queue_and_only_tiny_input_a_spent_slice() -> None:
    server = Server()
    Socket(server, b"x" * SLICE_BYTES)
    assert [Socket(server, b"x" * size).waits for size in (48, 49)] == [False, True]

    server.turns.spent_seconds = 0.0
    assert [Socket(server, b"x" * size).waits for size in (256, 257)] == [False, True]


def test_a_cheap_upload_overtakes_shorter_input_that_takes_longer() -> None:
    server = Server()
    uploader = Socket(server, b"x")
    uploader.byte_seconds /= 1000
    uploader.receive(b"u" * 100 * SLICE_BYTES)
    crowd = [Socket(server, bytes(2 * SLICE_BYTES)) for _ in range(10)]

    uploader.receive(b"u" * 10 * SLICE_BYTES)
    assert uploader.waits
    server.due.pop()()

    assert not uploader.waits
    assert sum(socket.waits for socket in crowd) == 8


@pytest.mark.parametrize("first", [PREFACE, b"GET / HTTP/1.1\r\n"], ids=["http2", "http1"])
def test_the_first_input_of_a_connection_takes_its_turn_too(first: bytes) -> None:
    loop = Loop()
    server = make_server(loop, {}, HttpRoutes(), Limits(), loop.clock)
    protocol = ClientProtocol(server)
    protocol.connection_made(Transport(loop, protocol))
    server.turns.spent_seconds = SLICE_SECONDS
    data = first.ljust(100, b"\0")

    protocol.get_buffer(-1)[: len(data)] = data
    protocol.buffer_updated(len(data))

    assert protocol.connection is None
    loop.ready.popleft()()
    assert protocol.connection is not None


def test_one_expensive_input_does_not_starve_a_connection() -> None:
    server = Server()
    unlucky, busy = Socket(server, b"x"), Socket(server, b"x")
    unlucky.byte_seconds = 1.0
    unlucky.receive(b"end")
    unlucky.byte_seconds = busy.byte_seconds

    unlucky.receive(bytes(10 * SLICE_BYTES))
    turns = 0
    while unlucky.waits and turns < 100:
        if not busy.waits:
            busy.receive(bytes(SLICE_BYTES))
        server.due.pop()()
        turns += 1

    assert 0 < turns <= 3


def test_a_plaintext_port_discards_the_unread_rest_of_a_tls_hello() -> None:
    """Closing the socket with unread input would reset the connection."""
    loop = Loop()
    protocol = ClientProtocol(make_server(loop, {}, HttpRoutes(), Limits(), loop.clock))
    protocol.connection_made(transport := Transport(loop, protocol))

    for _ in range(2):
        protocol.get_buffer(-1)[:READ_BYTES_MIN] = b"\x16" * READ_BYTES_MIN
        protocol.buffer_updated(READ_BYTES_MIN)

    assert (transport.at_eof, transport.closing, transport.written) == (True, False, b"")
    loop.advance(Limits().handshake_timeout + 1)
    loop.ready.popleft()()
    assert transport.closing
