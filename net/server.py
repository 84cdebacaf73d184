"""The edge: sockets and the event loop under the sans-I/O connections.

Owns the listening sockets, every client connection and one timer for all of them. Works with any
asyncio loop.

Rules:
1. A connection with something to send is in `_dirty` once; a flush, at most one a turn of the
   loop (or forced), writes each of them once. Nothing else writes.
2. While a transport's buffer is full nothing is taken from its connection and nothing is read
   from its peer: what a peer does not read waits in the engine, within its bounds.
3. One buffer receives for all connections: what arrives is consumed before the callback returns.
4. Timers are one heap of (when, connection); an entry may be early, never late.
5. An unexpected exception in one connection closes that connection alone (containment.py).
6. Closing a socket while its peer still sends resets it, and the peer loses what it has not read.
   Where that is likely the socket *lingers*: it is half-closed, and input is discarded until the
   peer closes too or CLOSE_TIMEOUT passes.
"""

from __future__ import annotations

import asyncio
import fcntl
import heapq
import mmap
import socket
import sys
import termios
import time
from collections.abc import Callable, Mapping
from typing import Final, Protocol, cast

from trouped.net.containment import contain
from trouped.net.grpc.connection import GrpcConnection, Identify, Intercept, Method, is_grpc
from trouped.net.http.header_sanitizer import SanitizerState
from trouped.net.http.http1 import Http1Connection, HttpRoutes
from trouped.net.http.http2 import NEVER, PREFACE, Http2Connection, Limits, RequestReceived

__all__ = ["ClientProtocol", "ClientServer"]

RECEIVE_BYTES: Final = 256 * 1024
SEND_BYTES: Final = 256 * 1024  # taken from a connection at a time
WRITE_HIGH_WATER: Final = 1024 * 1024
ACCEPTS_PER_TURN: Final = 16
ACCEPT_PAUSE: Final = 0.1  # after an accept that failed for want of descriptors
LEAVE_PAUSE: Final = 0.005  # after a client was left to others who may accept
CLOSE_TIMEOUT: Final = 10.0  # without any of a connection's last bytes leaving
HELD_BYTES_MAX: Final = 1 << 20
WAIT_STEP: Final = 0.01
TLS_HANDSHAKE: Final = b"\x16"
TIMER_HORIZON: Final = 30.0  # so that a timer keeps what has ended no longer


class Connection(Protocol):
    """What GrpcConnection and Http1Connection have in common."""

    dirty: bool

    @property
    def closed(self) -> bool:
        """Whether the connection ends once everything has been sent."""

    @property
    def busy(self) -> int:
        """How many calls or requests are open."""

    @property
    def owes(self) -> bool:
        """Whether one of them ends by itself."""

    @property
    def wake_at(self) -> float:
        """When `wake` wants to be called."""

    def receive(self, data: memoryview) -> None:
        """Take bytes from the peer."""

    def data_to_send(self, amount: int | None = None) -> bytes:
        """Take bytes to send to the peer."""

    def wake(self, now: float) -> None:
        """Do what is due."""

    def drain(self) -> None:
        """Take nothing new; `closed` once what is open is over."""

    def lost(self) -> None:
        """End everything: the peer has gone."""


class ClientProtocol(asyncio.BufferedProtocol):
    """One client: sniffs HTTP/2 from HTTP/1.1, then hands bytes on. What TLS adds is in protocol.py."""

    __slots__ = (
        "_first",
        "_left",
        "_lingers",
        "_paused_reading",
        "_paused_writing",
        "_preview",
        "_server",
        "connection",
        "dirty",
        "timer_at",
        "transport",
        "wake_at",
    )

    is_secure = False
    certificate_name = ""  # of who was let in by TLS

    def __init__(self, server: ClientServer) -> None:
        self._server = server
        self.transport: asyncio.Transport | None = None
        self.connection: Connection | None = None
        self._first = b""  # bytes of what may become the preface
        self._left = 0  # bytes of a closing connection that had not left when last looked at
        self._preview: Http2Connection | None = None  # reads what a held client sends
        self._lingers = False
        self._paused_writing = False
        self._paused_reading = False
        self.dirty = False
        self.wake_at = NEVER  # when to give up while there is no connection, or it is closing
        self.timer_at = NEVER  # the earliest entry of ours in the server's heap

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Take a new client, unless there are too many."""
        self.transport = cast(asyncio.Transport, transport)
        server = self._server
        if not server.admit(self):
            self.transport.abort()
            return
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self.wake_at = server.clock() + server.limits.handshake_timeout
        server.schedule(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel what is open."""
        del exc
        self.transport = None
        connection, self.connection = self.connection, None  # the collector may be off: no cycles
        self._server.forget(self)
        try:
            if connection is not None:
                connection.lost()
        except Exception as error:  # noqa: BLE001
            contain(error)

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception (rule 5)."""
        contain(error)
        self.abort()

    def eof_received(self) -> bool:
        """Answer a client that has half-closed."""
        connection = self.connection
        return isinstance(connection, Http1Connection) and not self._lingers and connection.ended()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Lend the server's buffer (rule 3)."""
        del sizehint
        return self._server.buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Consume what has arrived."""
        try:
            if not self._lingers:
                self.received(nbytes)
        except Exception as error:  # noqa: BLE001
            self.fail(error)

    def received(self, nbytes: int) -> None:
        """Pass the first `nbytes` of the server's buffer to the connection."""
        server = self._server
        server.bytes_received += nbytes
        data = server.buffer[:nbytes]
        connection = self.connection
        if connection is None:
            data = memoryview(self._sniff(bytes(data)))
            connection = self.connection
            if connection is None:
                return
        connection.receive(data)
        self._after_receive(connection)

    def _after_receive(self, connection: Connection) -> None:
        if connection.wake_at < self.timer_at:
            self._server.schedule(self)
        if isinstance(connection, Http1Connection) and (
            self._paused_reading or not connection.reading
        ):
            self._regulate()

    def _sniff(self, data: bytes) -> bytes:
        """Decide by the first bytes; return all of them once decided."""
        first = self._first + data
        if first.startswith(PREFACE):
            if self._server.holds and not self._asks_for_page(first, data):
                self._hold(first)
                return b""
            self._start(is_http2=True)
        elif first.startswith(TLS_HANDSHAKE):
            assert self.transport is not None
            self.transport.close()  # as etcd does; an answer in plaintext means nothing to him
            return b""
        elif not PREFACE.startswith(first):
            self._start(is_http2=False)
        else:
            self._first = first
            return b""
        self._first, self._preview = b"", None
        return first

    def _asks_for_page(self, first: bytes, newest: bytes) -> bool:
        """Whether an HTTP/2 client has sent a request that is not gRPC: those are never held."""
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
        """Keep what a gRPC client says before it is served. It may say little, but has time."""
        self._first = first
        self.wake_at = NEVER
        if len(first) > HELD_BYTES_MAX:
            self.abort()

    def go_on(self) -> None:
        """Serve a client that was held."""
        if self.connection is None and self._first.startswith(PREFACE):
            try:
                ClientProtocol.received(self, 0)  # what is held was decrypted already
            except Exception as error:  # noqa: BLE001
                self.fail(error)

    def _start(self, *, is_http2: bool) -> None:
        server = self._server
        assert self.transport is not None
        peer = peer_name(self.transport.get_extra_info("peername"))
        self.wake_at = NEVER
        routes = server.http_routes.for_tls() if self.is_secure else server.http_routes
        if is_http2:
            self.connection = GrpcConnection(
                server.router,
                server.limits,
                server.clock,
                peer=peer,
                on_dirty=self.mark,
                intercept=server.intercept,
                identify=server.identify,
                caution=server.caution,
                certificate_name=self.certificate_name,
                http_routes=routes,
                date=server.date,
                is_congested=server.is_congested,
            )
        else:
            self.connection = Http1Connection(
                routes,
                server.limits,
                server.clock,
                peer=peer,
                on_dirty=self.mark,
                date=server.date,
                peer_common_name=self.certificate_name,
            )
        if server.draining:
            self.connection.drain()
        self.mark()

    def mark(self) -> None:
        """Have the next flush write what this connection has to send."""
        if not self.dirty:
            self.dirty = True
            self._server.mark(self)

    def flush(self) -> None:
        """Write what there is to send, once; close when the connection has ended."""
        self.dirty = False
        connection = self.connection
        transport = self.transport
        if connection is None or transport is None or self._lingers:
            return
        sent = 0
        while not self._paused_writing:
            data = connection.data_to_send(SEND_BYTES)
            if not data:
                break
            sent += len(data)
            transport.write(data)
            if len(data) < SEND_BYTES and not connection.closed:
                break
        if connection.closed:
            if self.wake_at == NEVER:
                self._left = transport.get_write_buffer_size()
                self.wake_at = self._server.clock() + CLOSE_TIMEOUT
                self._server.schedule(self)
            if not self._paused_writing and not transport.is_closing():
                self._close(transport, connection)
        elif connection.wake_at < self.timer_at:
            self._server.schedule(self)
        if isinstance(connection, Http1Connection):
            if self._paused_reading:
                self._regulate()
        else:
            self._server.bytes_sent += sent

    def _close(self, transport: asyncio.Transport, connection: Connection) -> None:
        """Close once everything is sent; linger (rule 6) if the peer may still be sending."""
        if isinstance(connection, Http1Connection):
            self._lingers = connection.refused
        else:  # a client that is reading sends WINDOW_UPDATEs
            self._lingers = self._server.draining and self._has_answer_in_transit()
        if self._lingers:
            transport.write_eof()
            self._regulate()
        else:
            transport.close()

    def _has_answer_in_transit(self) -> bool:
        """Whether bytes of a finite response may still wait in our or the kernel's buffers."""
        connection, transport = self.connection, self.transport
        if transport is None or not isinstance(connection, GrpcConnection):
            return False
        if connection.answered and not _unsent_bytes(transport):
            connection.answered = False
        return connection.answered

    def pause_writing(self) -> None:
        """Stop taking from the connection, and reading from a peer that does not read."""
        self._paused_writing = True
        self._regulate()

    def resume_writing(self) -> None:
        """Go on where pause_writing stopped."""
        self._paused_writing = False
        self._regulate()
        self.mark()

    def _regulate(self) -> None:
        connection = self.connection
        full = isinstance(connection, Http1Connection) and not connection.reading
        pause = (self._paused_writing or full) and not self._lingers
        transport = self.transport
        if pause == self._paused_reading or transport is None or transport.is_closing():
            return
        if pause:
            transport.pause_reading()
        else:
            transport.resume_reading()
        self._paused_reading = pause

    def due_at(self) -> float:
        """When `wake` has something to do."""
        connection = self.connection
        if connection is None:
            return self.wake_at
        return min(self.wake_at, connection.wake_at)

    def wake(self, now: float) -> None:
        """Give up on what takes too long, or let the connection do it."""
        if self.transport is None:
            return
        if now >= self.wake_at:
            left = self.transport.get_write_buffer_size()
            if 0 < left < self._left:
                self._left = left
                self.wake_at = now + CLOSE_TIMEOUT
            else:
                self.wake_at = NEVER
                self.transport.abort()
        elif self.connection is not None:
            self.connection.wake(now)
            self.mark()

    def drain(self) -> None:
        """Take nothing new; a peer that has said nothing yet is let go."""
        if self.connection is not None:
            self.connection.drain()
            self.mark()
        elif self.transport is not None:
            self.transport.abort()

    @property
    def owes(self) -> bool:
        """Whether an answer is under way: it is being made, or has not left yet."""
        transport, connection = self.transport, self.connection
        if transport is None or connection is None:
            return False
        if self._has_answer_in_transit():
            return True
        if connection.busy and not connection.closed and not transport.is_closing():
            return connection.owes
        return transport.get_write_buffer_size() > 0

    def abort(self) -> None:
        """Close at once; nothing more is sent."""
        if self.transport is not None:
            self.transport.abort()


class ClientServer:
    """All client connections of one gateway.

    Counters are plain and readable at any time: `connections` open now, `accepted`, `rejected` and
    `accept_failures` in all, `bytes_received`, `bytes_sent` by gRPC, and those of each Method.
    `clock` must be the monotonic clock that deadlines are read against. `on_rejected(peer, why)`
    hears of clients that TLS does not let in. `may_accept(connections)` is asked before each
    accept; on False the client is left to others, and it is asked again LEAVE_PAUSE later.
    `intercept` decides over every call of connections made after it was set. While it `holds`, gRPC
    clients are connected and get no answer; HTTP routes are served. While it `is_congested`, large
    requests over HTTP/2 are not received.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        router: Mapping[bytes, Method],
        http_routes: HttpRoutes,
        limits: Limits,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._loop = loop
        self.router = router
        self.http_routes = http_routes
        self.limits = limits
        self.clock = clock
        self.buffer = memoryview(
            mmap.mmap(-1, RECEIVE_BYTES, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        )
        """Mapped: no more of it is memory than clients have sent at once."""
        self.accepted = 0
        self.rejected = 0
        self.accept_failures = 0
        self.on_rejected: Callable[[str, str], None] | None = None
        self.may_accept: Callable[[int], bool] | None = None
        self.intercept: Intercept | None = None
        self.identify: Identify | None = None
        self.is_congested: Callable[[], bool] = bool
        self.caution = SanitizerState()
        self.bytes_received = 0
        self.bytes_sent = 0
        self.draining = False
        self.holds = False
        self._protocols: set[ClientProtocol] = set()
        self._sockets: dict[socket.socket, Callable[[ClientServer], ClientProtocol]] = {}
        self._paused = False
        self._accepting: set[asyncio.Task[object]] = set()
        self._dirty: list[ClientProtocol] = []
        self._flush_scheduled = False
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

    # Accepting.

    def listen(
        self, sock: socket.socket, speak: Callable[[ClientServer], ClientProtocol] = ClientProtocol
    ) -> None:
        """Accept clients from a listening socket, which this server closes in the end.

        `speak` makes the protocol of each: plaintext, unless it is one of protocol.py.
        """
        sock.setblocking(False)
        self._sockets[sock] = speak
        if not self._paused:
            self._loop.add_reader(sock.fileno(), self._accept, sock)

    def release(self) -> None:
        """Serve gRPC from now on."""
        self.holds = False
        for protocol in list(self._protocols):
            protocol.go_on()

    def pause_accept(self) -> None:
        """Leave new clients to others that accept from the same sockets."""
        if not self._paused:
            self._paused = True
            for sock in self._sockets:
                self._loop.remove_reader(sock.fileno())

    def resume_accept(self) -> None:
        """Accept again."""
        if self._paused and not self.draining:
            self._paused = False
            for sock in self._sockets:
                self._loop.add_reader(sock.fileno(), self._accept, sock)

    def _accept(self, sock: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            if self.may_accept is not None and not self.may_accept(self.connections):
                self.pause_accept()
                self._loop.call_later(LEAVE_PAUSE, self.resume_accept)  # it may be ours after all
                return
            try:
                client, _ = sock.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:
                # No descriptors or memory: the queue stays full, so a turn at once would spin.
                self.accept_failures += 1
                if not self._paused:
                    self.pause_accept()
                    self._loop.call_later(ACCEPT_PAUSE, self.resume_accept)
                return
            self.accepted += 1
            task: asyncio.Task[object] = self._loop.create_task(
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
            await self._loop.connect_accepted_socket(lambda: speak(self), client)
        except OSError:
            client.close()
            self.rejected += 1

    def admit(self, protocol: ClientProtocol) -> bool:
        """Take a connection into the server; False when there are too many."""
        if len(self._protocols) >= self.limits.connections_max:
            self.rejected += 1
            return False
        self._protocols.add(protocol)
        return True

    def forget(self, protocol: ClientProtocol) -> None:
        """Let go of a connection that has ended."""
        self._protocols.discard(protocol)

    def end_leaderless(self) -> None:
        """End the streams whose clients require a leader."""
        for protocol in list(self._protocols):
            if isinstance(protocol.connection, GrpcConnection):
                protocol.connection.end_leaderless()

    # Sending.

    def mark(self, protocol: ClientProtocol) -> None:
        """Have a protocol flushed in this turn of the loop."""
        self._dirty.append(protocol)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush_turn)

    def _flush_turn(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        """Write what every connection has to send, now."""
        dirty, self._dirty = self._dirty, []
        for protocol in dirty:
            try:
                protocol.flush()
            except Exception as error:  # noqa: BLE001
                protocol.fail(error)

    # Timers.

    def schedule(self, protocol: ClientProtocol) -> None:
        """Have a protocol woken when it is due, or before."""
        due = min(protocol.due_at(), self.clock() + TIMER_HORIZON)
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
            self._timer = self._loop.call_later(max(0.0, due - self.clock()), self._ring)

    def _ring(self) -> None:
        self._timer = None
        self._timer_due = NEVER
        now = self.clock()
        timers = self._timers
        while timers and timers[0][0] <= now:
            due, _, protocol = heapq.heappop(timers)
            if due != protocol.timer_at:
                continue  # an earlier entry was made since
            protocol.timer_at = NEVER
            try:
                if protocol.due_at() <= now:
                    protocol.wake(now)
            except Exception as error:  # noqa: BLE001
                protocol.fail(error)
                continue
            if protocol.transport is not None and protocol.due_at() < NEVER:
                self.schedule(protocol)
        self._set_timer()

    # The end.

    @property
    def owes(self) -> bool:
        """Whether a client waits for an answer that is under way."""
        return any(protocol.owes for protocol in self._protocols)

    async def shutdown(self, grace: float, answers: float = 0.0) -> None:
        """Stop accepting, let open calls end for `grace` seconds at most, then close everything.

        Connections with calls that end by themselves have `answers` seconds, if that is more.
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
                    if passed >= answers or not protocol.owes:
                        protocol.abort()
            await asyncio.sleep(WAIT_STEP)
        if self._timer is not None:
            self._timer.cancel()

    def date(self) -> str:
        """Return the time as HTTP writes it, made once a second."""
        now = int(time.time())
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
    """Write an address as Go does: host:port, [v6]:port, or a path; `@` for a nameless socket."""
    if isinstance(peer, tuple):
        host, port = peer[0], peer[1]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return peer if isinstance(peer, str) and peer else "@"
