"""The client-facing socket server: connects asyncio to the sans-I/O gRPC and HTTP connections.

The server owns the listening sockets, every client connection, and one timer that all connections
share. It works with any asyncio loop.

Rules:

1. Output is written to sockets only in a *flush*. A connection with pending output is listed in
   `ClientServer.dirty`, and a flush writes the output of each listed connection. The first listing
   schedules a flush for the end of the event-loop iteration; the server's owner may flush earlier.
   A flush writes about SEND_BYTES per connection at most, so that input is read while a long
   response is being sent.
2. While a transport's write buffer is full, no output is taken from its connection and no input is
   read (backpressure). Unsent output waits in the connection, within that connection's limits.
3. All connections share one receive buffer, so input must be consumed or copied before the read
   callback returns.
4. All timeouts are kept in one heap of (time, connection) entries. An entry may wake its connection
   earlier than necessary, but never later. A timer that is still due after it has run is repeated
   only after OVERDUE_PAUSE, so that it can neither hang nor spin the event loop.
5. An unexpected exception in one connection closes only that connection (containment.py).
6. Closing a socket while the client is still sending causes a TCP reset, and the client loses
   unread data. If the client is likely to be still sending, the socket therefore *lingers*: it is
   half-closed, and input is discarded until the client closes too or CLOSE_TIMEOUT passes.
7. Busy connections take turns at reading (read_turns.py).
8. Every connection, and all that it holds, is charged to the process's account (net/memory/).
"""

import asyncio
import errno
import fcntl
import heapq
import mmap
import socket
import sys
import termios
import time
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, Protocol, cast

from trouped.environment import env
from trouped.net import refusals
from trouped.net.client_names import SeparatePeer
from trouped.net.containment import contain
from trouped.net.grpc.connection import GrpcConnection, Identify, Intercept, Method, is_grpc
from trouped.net.http.header_sanitizer import SanitizerState
from trouped.net.http.http1 import Http1Connection
from trouped.net.http.http2 import NEVER, PREFACE, Http2Connection, Limits, RequestReceived
from trouped.net.http.routes import HttpRoutes
from trouped.net.http.unfinished_frames import FRAME_BYTES, UnfinishedFrames
from trouped.net.memory.account import Account
from trouped.net.memory.charges import LARGE_BYTES, SMALL_OUTPUT_BYTES, Charge, Share
from trouped.net.read_turns import NEW_BYTE_SECONDS, READ_BYTES_MIN, ReadTurns
from trouped.net.refusals import OnRefused, Refusal

__all__ = ["ClientProtocol", "ClientServer"]

RECEIVE_BYTES: Final = 256 * 1024
SEND_BYTES: Final = 256 * 1024  # taken from a connection in one flush
WRITE_HIGH_WATER: Final = 1024 * 1024
KERNEL_UNSENT_BYTES: Final = 128 * 1024
"""What the kernel may queue beyond the data in flight. A container's memory includes that."""
SOCKET_BYTES: Final = 5 << 10
HTTP2_BYTES: Final = 10 << 10
"""What a connection takes, and what HTTP/2 adds."""
ACCEPTS_PER_ITERATION: Final = 16
ACCEPT_PAUSE: Final = 0.1  # after accept() failed for lack of file descriptors
LEAVE_PAUSE: Final = 0.005  # after `may_accept` left a client to another process
CLOSE_TIMEOUT: Final = 10.0  # for a closing connection whose output makes no progress
HELD_BYTES_MAX: Final = 1 << 20
WAIT_STEP: Final = 0.01
TLS_HANDSHAKE: Final = b"\x16"
TIMER_HORIZON: Final = 30.0  # bounds how long a timer entry keeps a closed connection alive
TIMER_RESOLUTION: Final = 0.001  # uvloop runs a shorter timer at once, so the server would spin
OVERDUE_PAUSE: Final = 0.1
_TCP_NOTSENT_LOWAT: Final = 25  # some builds of Python lack the name
_CLIENT_GONE: Final = (
    errno.ECONNRESET,
    errno.EPIPE,
    errno.ENOTCONN,
    errno.ETIMEDOUT,
    errno.EHOSTUNREACH,
)


class Connection(Protocol):
    """The interface through which the server drives a GrpcConnection or an Http1Connection."""

    dirty: bool

    @property
    def closed(self) -> bool:
        """Whether the connection ends once everything has been sent."""

    @property
    def busy(self) -> int:
        """How many calls or requests are open."""

    @property
    def has_responses_in_flight(self) -> bool:
        """Whether a call or request is open that a graceful shutdown should wait for."""

    @property
    def queued(self) -> int:
        """The bytes of responses that wait to be taken by `data_to_send`."""

    @property
    def wake_at(self) -> float:
        """The clock time at which `wake` must next be called."""

    def mark(self) -> None:
        """Set `dirty`, and ask the server for a flush unless `dirty` was already set."""

    def receive(self, data: memoryview) -> None:
        """Process bytes from the client."""

    def data_to_send(self, amount: int | None = None) -> bytes:
        """Remove and return output for the client."""

    def wake(self, now: float) -> None:
        """Run the timers that are due at `now`."""

    def drain(self) -> None:
        """Start a graceful shutdown: `closed` becomes True when the open requests have ended."""

    def lost(self) -> None:
        """Cancel all requests, because the client has disconnected."""


class ClientProtocol(asyncio.BufferedProtocol):
    """The asyncio protocol of one client: detects HTTP/2 or HTTP/1.1, and relays the bytes.

    TLS connections use the subclass in net/tls/protocol.py.
    """

    __slots__ = (
        "_charge",
        "_first",
        "_frames",
        "_lingers",
        "_moved",
        "_paused_reading",
        "_paused_writing",
        "_preview",
        "_server",
        "_unsent",
        "_writes",
        "connection",
        "read_bytes",
        "seconds_per_byte",
        "timer_at",
        "transport",
        "wake_at",
        "woken_at",
    )

    is_secure = False
    is_handshaking = False  # TLS handshakes take turns of their own
    own_bytes = SOCKET_BYTES
    certificate_name = ""  # the Common Name in the client's TLS certificate

    def __init__(self, server: ClientServer) -> None:
        self._server = server
        self.transport: asyncio.Transport | None = None
        self.connection: Connection | None = None
        self._charge = Charge(Share(server.account, None))
        self._moved = 0  # the bytes received and written
        self._writes: list[int] = []  # large ones, which the transport keeps whole until sent
        self._first = b""  # input buffered until the protocol is known and may be served
        self._unsent = 0  # unsent bytes of a closing connection at the last check
        self._preview: Http2Connection | None = None  # parses a held client's requests
        self._frames: UnfinishedFrames | None = None
        self._lingers = False
        self._paused_writing = False
        self._paused_reading = False
        self.read_bytes = READ_BYTES_MIN  # grows while the client fills it with cheap input
        self.seconds_per_byte = NEW_BYTE_SECONDS
        self.wake_at = NEVER  # the deadline of protocol detection, or of closing
        self.timer_at = NEVER  # this protocol's earliest entry in the server's timer heap
        self.woken_at = -NEVER  # when the server last ran its timers

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register a new client, or disconnect it if there is no room for it."""
        self.transport = cast(asyncio.Transport, transport)
        server = self._server
        if not server.admit(self, has_memory=self._charge.keep(self.own_bytes)):
            self.report(refusals.TOO_MANY_CONNECTIONS)
            self.transport.abort()
            return
        self._charge.share.socket = self
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self.wake_at = server.clock() + server.limits.handshake_timeout
        server.schedule(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the client's open requests and unregister it."""
        if isinstance(exc, OSError) and exc.errno not in _CLIENT_GONE:
            self._server.note_failure(str(exc))
        self.transport = None
        connection, self.connection = self.connection, None  # breaks a cycle; the GC may be off
        self.unregister()
        try:
            if connection is not None:
                connection.lost()
            if isinstance(connection, GrpcConnection) and (why := connection.http2.fixed_failure):
                closed = Refusal(refusals.CONNECTION, refusals.CLOSED, why)
                self._server.on_refused(connection.peer, closed)
        except Exception as error:  # noqa: BLE001
            contain(error)

    def unregister(self) -> None:
        """Leave the server, and end the connection's own charge. A timer may outlive it."""
        self._server.forget(self)
        if self._frames is not None:
            self._charge_unfinished(0)
        self._charge.share.socket = None
        self._charge = Charge(self._charge.share)

    def report(self, refusal: Refusal) -> None:
        """Tell the server's owner why this client is about to be disconnected."""
        if self.transport is not None:
            self._server.on_refused(peer_name(self.transport.get_extra_info("peername")), refusal)

    def fail(self, error: Exception) -> None:
        """Report an unexpected exception, and close only this connection."""
        contain(error)
        self.abort()

    def eof_received(self) -> bool:
        """Keep the socket open if a half-closed HTTP/1.1 client still awaits responses."""
        connection = self.connection
        return isinstance(connection, Http1Connection) and not self._lingers and connection.ended()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the receive buffer that all connections of the server share."""
        del sizehint
        return self._server.turns.buffer_for(self)

    def buffer_updated(self, nbytes: int) -> None:
        """Process the bytes that were read into the shared buffer."""
        if self.is_handshaking or self._lingers:
            self.consume(nbytes)
        else:
            self._server.turns.has_read(self, nbytes)

    def consume(self, nbytes: int) -> None:
        """Implement `TurnTaker.consume`."""
        try:
            if self.transport is not None and not self._lingers:
                self.received(nbytes)
        except Exception as error:  # noqa: BLE001
            self.fail(error)

    def wait_for_turn(self, *, waits: bool) -> None:
        """Implement `TurnTaker.wait_for_turn`."""
        self._charge.share.waits_for_turn = waits
        self._update_read_pause()

    def received(self, nbytes: int) -> None:
        """Pass the first `nbytes` of the server's buffer to the connection."""
        server = self._server
        server.on_activity()
        server.bytes_received += nbytes
        self._moved += nbytes
        data = server.buffer[:nbytes]
        connection = self.connection
        if connection is None:
            data = memoryview(self._sniff(bytes(data)))
            connection = self.connection
            if connection is None:
                return
        if self._frames is not None and (held := self._frames.after(data)) != self._charge.received:
            self._charge_unfinished(held)
        connection.receive(data)
        if connection.wake_at < self.timer_at:
            server.schedule(self)
        if isinstance(connection, Http1Connection) and (
            self._paused_reading or not connection.reading
        ):
            self._update_read_pause()

    def _charge_unfinished(self, size: int) -> None:
        """Charge what HTTP/2 holds of unfinished frames, which cannot be refused one by one."""
        charge, share = self._charge, self._charge.share
        share.incomplete += bool(size) - bool(charge.received)
        charge.remove(charge.received - size)
        if size:
            share.observe()
            is_ample = share.account.grow(size)
            if size > FRAME_BYTES and not (is_ample or share.account.may_take(size)):
                self.drop()

    def _sniff(self, data: bytes) -> bytes:
        """Detect the protocol from the first bytes; once it is known, return all input so far."""
        first = self._first + data
        if first.startswith(PREFACE):
            if len(self._first) < len(PREFACE) and not self._charge.keep(HTTP2_BYTES):
                self.report(refusals.TOO_MANY_CONNECTIONS)
                self.abort()
                return b""
            if self._server.holds and not self._has_sent_plain_http(first, data):
                self._hold(first)
                return b""
            self._start(is_http2=True)
        elif first.startswith(TLS_HANDSHAKE):
            assert self.transport is not None
            self.report(refusals.UNEXPECTED_TLS)
            self._linger(self.transport)  # no error, as in etcd; a TLS client could not read it
            return b""
        elif not PREFACE.startswith(first):
            self._start(is_http2=False)
        else:
            self._first = first
            return b""
        self._first, self._preview = b"", None
        self._charge.remove(self._charge.received)
        return first

    def _has_sent_plain_http(self, first: bytes, newest: bytes) -> bool:
        """Whether an HTTP/2 client has sent a request that is not gRPC.

        Such a client is served at once. Only gRPC clients have to wait until the server is ready
        (`ClientServer.holds`).
        """
        now = self._server.clock()
        if self._preview is None:
            self._preview, newest = Http2Connection(self._server.limits, now), first
        if self._preview.closing:
            return False
        return any(
            not is_grpc(dict(event.headers).get(b"content-type", b""))
            for event in self._preview.receive(newest, now)
            if isinstance(event, RequestReceived)
        )

    def _hold(self, first: bytes) -> None:
        """Buffer a gRPC client's input until the server is ready for gRPC (`ClientServer.release`).

        No timeout applies while the client waits, but the client is disconnected if its buffered
        input exceeds HELD_BYTES_MAX.
        """
        fits = self._charge.add(len(first) - len(self._first))
        self._first = first
        self.wake_at = NEVER
        if len(first) > HELD_BYTES_MAX or not fits:
            self.abort()

    def serve_held(self) -> None:
        """Start serving a gRPC client that was held until the server was ready."""
        if self.connection is None and self._first.startswith(PREFACE):
            try:
                ClientProtocol.received(self, 0)  # the buffered input is already decrypted
            except Exception as error:  # noqa: BLE001
                self.fail(error)

    def _start(self, *, is_http2: bool) -> None:
        server = self._server
        assert self.transport is not None
        peer = peer_name(self.transport.get_extra_info("peername"))
        self.wake_at = NEVER
        routes = server.http_routes.for_tls() if self.is_secure else server.http_routes
        if is_http2:
            self._frames = UnfinishedFrames(len(PREFACE))
            self.connection = GrpcConnection(
                server.router,
                server.limits,
                server.clock,
                peer=peer,
                on_dirty=self._on_dirty,
                on_refused=server.on_refused,
                intercept=server.intercept,
                identify=server.identify,
                sanitizer_state=server.sanitizer_state,
                certificate_name=self.certificate_name,
                http_routes=routes,
                date=server.date,
                share=self._charge.share,
            )
        else:
            self.connection = Http1Connection(
                routes,
                server.limits,
                server.clock,
                peer=peer,
                on_dirty=self._on_dirty,
                date=server.date,
                peer_common_name=self.certificate_name,
                share=self._charge.share,
            )
        if server.draining:
            self.connection.drain()
        self.connection.mark()

    def _on_dirty(self) -> None:
        server = self._server
        if not server.dirty:
            server.loop.call_soon(server.flush)
        server.dirty.append(self)

    def flush(self) -> None:
        """Write the pending output, and close the socket if the connection has ended."""
        connection, transport = self.connection, self.transport
        if connection is None or transport is None or self._lingers:
            return
        while not self._paused_writing and (data := connection.data_to_send(SEND_BYTES)):
            if len(data) > SMALL_OUTPUT_BYTES or transport.get_write_buffer_size():
                self._charge.share.observe()
            if len(data) > LARGE_BYTES:
                self._writes.append(len(data))
            transport.write(data)
            self._moved += len(data)
            if not isinstance(connection, Http1Connection):
                self._server.bytes_sent += len(data)
            if not connection.closed:
                if len(data) >= SEND_BYTES:
                    connection.mark()  # the rest goes in the next flush
                break
        if self._paused_writing:
            connection.dirty = False  # so that it reports its next change, such as a new deadline
        if connection.closed:
            self._close(transport, connection)
        elif connection.wake_at < self.timer_at:
            self._server.schedule(self)
        if self._paused_reading:
            self._update_read_pause()

    def _close(self, transport: asyncio.Transport, connection: Connection) -> None:
        """Close after all output is sent; half-close instead if the client may still be sending."""
        if self.wake_at == NEVER:
            self._unsent = transport.get_write_buffer_size()
            self.wake_at = self._server.clock() + CLOSE_TIMEOUT
            self._server.schedule(self)
        if self._paused_writing or transport.is_closing():
            return
        if isinstance(connection, Http1Connection):
            is_sending = connection.refused
        else:  # a client that is reading sends WINDOW_UPDATEs
            is_sending = self._server.draining and self._has_answer_in_transit()
        if is_sending:
            self._linger(transport)
        else:
            transport.close()

    def _linger(self, transport: asyncio.Transport) -> None:
        """Half-close the socket, and discard its further input (rule 6)."""
        self._lingers = True
        try:
            transport.write_eof()
        except OSError:  # the client has already reset the connection
            transport.abort()
        else:
            self._update_read_pause()

    def _has_answer_in_transit(self) -> bool:
        """Whether part of a finished gRPC response may still be in a local send buffer."""
        connection, transport = self.connection, self.transport
        if transport is None or not isinstance(connection, GrpcConnection):
            return False
        if connection.answered and not _unsent_bytes(transport):
            connection.answered = False
        return connection.answered

    def pause_writing(self) -> None:
        """Stop producing output and reading input while the client does not read."""
        self._paused_writing = True
        self._update_read_pause()

    def resume_writing(self) -> None:
        """Resume output and input after `pause_writing`."""
        self._paused_writing = False
        self._update_read_pause()
        if self.connection is not None:
            self.connection.mark()

    def _update_read_pause(self) -> None:
        connection = self.connection
        full = isinstance(connection, Http1Connection) and not connection.reading
        waits = self._charge.share.waits_for_turn
        pause = (self._paused_writing or full or waits) and not self._lingers
        transport = self.transport
        if pause == self._paused_reading or transport is None or transport.is_closing():
            return
        if pause:
            transport.pause_reading()
        else:
            transport.resume_reading()
        self._paused_reading = pause

    def due_at(self) -> float:
        """Return the clock time at which `wake` must next be called."""
        connection = self.connection
        if connection is None:
            return self.wake_at
        return min(self.wake_at, connection.wake_at)

    def wake(self, now: float) -> None:
        """Run the connection's timers, or abort it if its handshake or its close timed out."""
        if self.transport is None:
            return
        if now >= self.wake_at:
            left = self.transport.get_write_buffer_size()
            if 0 < left < self._unsent:
                self._unsent = left
                self.wake_at = now + CLOSE_TIMEOUT
            else:
                self.wake_at = NEVER
                self.transport.abort()
        elif self.connection is not None:
            self.connection.wake(now)
            self.connection.mark()

    def drain(self) -> None:
        """Start a graceful shutdown. A client that is not being served yet is disconnected."""
        if self.connection is not None:
            self.connection.drain()
            self.connection.mark()
        elif self.transport is not None:
            self.transport.abort()

    @property
    def has_responses_in_flight(self) -> bool:
        """Whether a response is in flight: still being produced, or not yet delivered."""
        transport, connection = self.transport, self.connection
        if transport is None or connection is None:
            return False
        if self._has_answer_in_transit():
            return True
        if connection.busy and not connection.closed and not transport.is_closing():
            return connection.has_responses_in_flight
        return transport.get_write_buffer_size() > 0

    def unsent_bytes(self) -> int:
        """Implement `Socket.unsent_bytes`."""
        transport, connection = self.transport, self.connection
        if transport is None or connection is None:
            return 0
        buffered, writes = transport.get_write_buffer_size(), self._writes
        while writes and sum(writes) - writes[0] >= buffered:
            del writes[0]
        return connection.queued + max(buffered, sum(writes))

    def moved_bytes(self) -> int:
        """Implement `Socket.moved_bytes`."""
        return self._moved - (self.transport.get_write_buffer_size() if self.transport else 0)

    def drop(self) -> None:
        """Implement `Socket.drop`."""
        self.report(refusals.STALLED)
        self.abort()

    def abort(self) -> None:
        """Close at once; nothing more is sent."""
        if self.transport is not None:
            self.transport.abort()


@dataclass(eq=False, repr=False)
class ClientServer:
    """Accepts client connections, flushes their output and runs their timers.

    The server keeps counters that may be read at any time: `connections` (open now), the totals
    `accepted` and `rejected`, `bytes_received` and `bytes_sent` (gRPC only).
    Each Method has its own counters too. `clock` must be the monotonic clock that deadlines refer
    to. What connects the server to its owner has no default, so that none can be forgotten.
    """

    loop: asyncio.AbstractEventLoop
    router: Mapping[bytes, Method]
    http_routes: HttpRoutes
    limits: Limits
    clock: Callable[[], float] = field(default_factory=lambda: env.monotonic)
    _: KW_ONLY
    on_rejected: Callable[[str, str], None]
    """Called with the address of each client that TLS rejects, and the reason."""
    on_refused: OnRefused
    """Called for each client that is turned away without a call's status or an HTTP error."""
    on_activity: Callable[[], object]
    """Called before a client's input is handled, and when a connection has ended."""
    in_turn: Callable[[Callable[[], None]], object]
    """Schedules the handling of input that had to wait (read_turns.py)."""
    may_accept: Callable[[int], bool]
    """Called with `connections` before each accept. If it returns False, the client is left to
    other processes on the same socket, and the server asks again after LEAVE_PAUSE."""
    intercept: Intercept | None
    identify: Identify | None
    holds: bool
    """While it is True, gRPC clients can connect but get no response; HTTP routes are served."""
    account: Account
    """Bounds the memory that clients take. Several servers may share one."""

    def __post_init__(self) -> None:
        self.buffer = memoryview(
            mmap.mmap(-1, RECEIVE_BYTES, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        )
        """The shared receive buffer. It is mmapped, so only the pages in use occupy memory."""
        self.accepted = 0
        self.rejected = 0
        self.failures = 0
        """The connections that were refused or broken, other than by a client that went away."""
        self.last_failure = ""
        self.turns = ReadTurns(self.buffer, self.in_turn, self.clock)
        self.sanitizer_state = SanitizerState()
        self.bytes_received = 0
        self.bytes_sent = 0
        self.draining = False
        self.dirty: list[ClientProtocol] = []
        """The clients whose output the next flush writes."""
        self._protocols: dict[ClientProtocol, None] = {}
        self._sockets: dict[socket.socket, Callable[[ClientServer], ClientProtocol]] = {}
        self._paused = False
        self._accepting: set[asyncio.Task[object]] = set()
        self._timers: list[tuple[float, int, ClientProtocol]] = []
        self._timer_number = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = NEVER
        self._date = (0, "")

    @property
    def connections(self) -> int:
        """How many clients are connected, or being connected."""
        return len(self._protocols) + len(self._accepting)

    @property
    def busy(self) -> int:
        """How many calls and requests are open."""
        return sum(p.connection.busy for p in self._protocols if p.connection is not None)

    def out_of_streams(self) -> list[str]:
        """Return the addresses of the clients whose next call must wait for a free stream."""
        if not self.limits.has_stream_limit:
            return []
        connections = (protocol.connection for protocol in self._protocols)
        return [
            one.peer
            for one in connections
            if isinstance(one, GrpcConnection) and one.busy >= self.limits.concurrent_streams
        ]

    # Accepting.

    def listen(
        self, sock: socket.socket, speak: Callable[[ClientServer], ClientProtocol] = ClientProtocol
    ) -> None:
        """Accept clients from a listening socket, which this server closes on shutdown.

        `speak` creates the protocol for each client. The default is plaintext; see
        net/tls/protocol.py for TLS.
        """
        sock.setblocking(False)
        self._sockets[sock] = speak
        if not self._paused:
            self.loop.add_reader(sock.fileno(), self._accept, sock)

    def release(self) -> None:
        """Start serving gRPC, including the clients that connected before the server was ready."""
        self.holds = False
        for protocol in list(self._protocols):
            protocol.serve_held()

    def pause_accept(self) -> None:
        """Stop accepting, which leaves new clients to other processes on the same sockets."""
        if not self._paused:
            self._paused = True
            for sock in self._sockets:
                self.loop.remove_reader(sock.fileno())

    def resume_accept(self) -> None:
        """Resume accepting clients, unless the server is shutting down."""
        if self._paused and not self.draining:
            self._paused = False
            for sock in self._sockets:
                self.loop.add_reader(sock.fileno(), self._accept, sock)

    def _accept(self, sock: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_ITERATION):
            if not self.may_accept(self.connections):
                self.pause_accept()
                self.loop.call_later(LEAVE_PAUSE, self.resume_accept)  # in case no other does
                return
            try:
                client, _ = sock.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # Out of descriptors or memory. The socket stays readable, so retrying now would
                # spin.
                self.note_failure(f"accept: {error}")
                if not self._paused:
                    self.pause_accept()
                    self.loop.call_later(ACCEPT_PAUSE, self.resume_accept)
                return
            self.accepted += 1
            task: asyncio.Task[object] = self.loop.create_task(
                self._connect(client, self._sockets[sock])
            )
            self._accepting.add(task)
            task.add_done_callback(self._accepting.discard)

    async def _connect(
        self, client: socket.socket, speak: Callable[[ClientServer], ClientProtocol]
    ) -> None:
        try:
            client.getpeername()  # raises if the client has gone already
            client.setblocking(False)
            if client.family in (socket.AF_INET, socket.AF_INET6):
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                client.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, KERNEL_UNSENT_BYTES)
            await self.loop.connect_accepted_socket(lambda: speak(self), client)
        except OSError as error:
            client.close()
            self.rejected += 1
            if error.errno not in _CLIENT_GONE:
                self.note_failure(str(error))

    def note_failure(self, reason: str) -> None:
        """Count a connection that could not be served."""
        self.failures += 1
        self.last_failure = reason

    def admit(self, protocol: ClientProtocol, *, has_memory: bool) -> bool:
        """Register a connection; return False if descriptors or memory allow no more."""
        if len(self._protocols) >= self.limits.connections_max or not has_memory:
            self.rejected += 1
            self.note_failure(f"the limit of {len(self._protocols)} connections is reached")
            return False
        self._protocols[protocol] = None
        return True

    def forget(self, protocol: ClientProtocol) -> None:
        """Unregister a connection that has ended."""
        self.on_activity()
        self._protocols.pop(protocol, None)

    def disconnect_all(self) -> None:
        """Close every connection at once."""
        for protocol in list(self._protocols):
            protocol.abort()

    # Sending.

    def flush(self) -> None:
        """Write the pending output of every connection now."""
        if not self.dirty:  # the owner has flushed already
            return
        dirty, self.dirty = self.dirty, []
        self.turns.spent_seconds = 0.0
        self.account.step = 0
        for protocol in dirty:
            try:
                protocol.flush()
            except Exception as error:  # noqa: BLE001
                protocol.fail(error)

    # Timers.

    def schedule(self, protocol: ClientProtocol) -> None:
        """Arrange for a protocol's `wake` to be called no later than it is due."""
        # Quiet connections share a wake-up on the full second.
        due = min(protocol.due_at(), int(self.clock()) + TIMER_HORIZON)
        if due <= protocol.woken_at:
            due = protocol.woken_at + OVERDUE_PAUSE
        if due >= protocol.timer_at:
            return
        protocol.timer_at = due
        self._timer_number += 1
        heapq.heappush(self._timers, (due, self._timer_number, protocol))
        self._set_timer()

    def _set_timer(self) -> None:
        due = self._timers[0][0] if self._timers else NEVER
        if due < self._timer_due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_due = due
            pause = max(TIMER_RESOLUTION, due - self.clock())
            self._timer = self.loop.call_later(pause, self._run_timers)

    def _run_timers(self) -> None:
        self._timer = None
        self._timer_due = NEVER
        now = self.clock()
        timers = self._timers
        while timers and timers[0][0] <= now:
            due, _, protocol = heapq.heappop(timers)
            if due != protocol.timer_at:
                continue  # superseded by an earlier entry
            protocol.timer_at, protocol.woken_at = NEVER, now
            try:
                if protocol.due_at() <= now:
                    protocol.wake(now)
            except Exception as error:  # noqa: BLE001
                protocol.fail(error)
                continue
            if protocol.transport is not None and protocol.due_at() < NEVER:
                self.schedule(protocol)
        self._set_timer()

    # Shutdown.

    @property
    def has_responses_in_flight(self) -> bool:
        """Whether any client is waiting for an in-flight response."""
        return any(protocol.has_responses_in_flight for protocol in self._protocols)

    async def shutdown(self, grace: float, answers: float = 0.0) -> None:
        """Stop accepting, give open calls up to `grace` seconds to end, and close all connections.

        A connection that is waiting for a finite response, such as that of a unary call, gets up to
        `answers` seconds instead, if that is longer.
        """
        self.draining = True
        self.pause_accept()
        for sock in self._sockets:
            sock.close()
        self._sockets.clear()
        for protocol in list(self._protocols):
            protocol.drain()
        self.flush()
        began = self.clock()
        while self._protocols or self._accepting:
            passed = self.clock() - began
            if passed >= grace:
                for task in list(self._accepting):
                    task.cancel()
                for protocol in list(self._protocols):
                    if passed >= answers or not protocol.has_responses_in_flight:
                        protocol.abort()
            await asyncio.sleep(WAIT_STEP)
        if self._timer is not None:
            self._timer.cancel()

    def date(self) -> str:
        """Return the current time for the HTTP Date header, cached for one second."""
        now = int(env.time())
        if now != self._date[0]:
            self._date = (now, time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(now)))
        return self._date[1]


def _unsent_bytes(transport: asyncio.Transport) -> int:
    """Return how many written bytes the peer's kernel has not acknowledged."""
    unsent = transport.get_write_buffer_size()
    if not transport.is_closing():
        descriptor = transport.get_extra_info("socket").fileno()
        unsent += int.from_bytes(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return unsent


def peer_name(peer: object) -> str:
    """Format a socket address as Go does: host:port, [v6]:port, a path, or `@` if unnamed."""
    if isinstance(peer, tuple):
        host, port = peer[0], peer[1]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return peer if isinstance(peer, str) and peer else SeparatePeer("@")
