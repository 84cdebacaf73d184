"""TLS between members: ZeroMQ speaks to a door in its own process, doors speak TLS to each other.

Who dials https:// connects to a private Unix socket instead, a *way*. The door dials the member it
leads to, checks its certificate and joins both connections. On the other side the door accepts at
the peer port, checks the client's certificate, and joins the connection with the socket on which
ZeroMQ listens, private too. Inside TLS somebody may ask for pages, as at etcd's peer port.

Rules:
1. Handshakes have a thread and a deadline each, links share one: neither waits for the other. With
   one place one is made at a time, so that heartbeats have their link before bulk has.
2. At most GUESTS_MAX are let in at a time; then who came first and is not through yet has to go.
3. A member that can't be reached is told from one that is not trusted: `Way.unreached` counts the
   first, by which a peer is known to be lost; the second is tried again at leisure.
4. While `plaintext` is set, a dial falls back to plaintext where TLS fails, and TLS is tried again
   from time to time. Plaintext is accepted then, and while `has_http_peer` is set. Connections that
   are no longer allowed are closed. See actors/peering/plaintext_fallback.py.
"""

from __future__ import annotations

import os
import select
import socket
import ssl
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from trouped.base.records import frozen
from trouped.transport.local.log import Logger
from trouped.transport.peers.reject_log import GUEST_REFUSED, PEER_REFUSED, RefusalLog, remote_of
from trouped.transport.peers.tcp.connection import GREETING, RefusedError, hand_over
from trouped.transport.peers.zeromq.connection import Timing
from trouped.transport.peers.zeromq.relay import NO_ROOM, PIECE_BYTES, Pair, SocketRelay

BULK_PATIENCE: Final = 10
BULK_SECONDS: Final = 0.3
"""Links for bulk begin so much later: when a peer is back, consensus has the processors first."""
GUESTS_MAX: Final = 64
REFUSED_SECONDS: Final = 0.5
"""Who was refused, or does not trust us, is dialled again after this."""
PLACES_MAX: Final = 256
GREETING_SECONDS: Final = 0.1
"""Who speaks plaintext does so at once; a server of TLS never speaks first."""
TRY_TLS_SECONDS: Final = 10.0
CLOSE_SECONDS: Final = 2.0
"""A handshake is not waited for longer: a name server may not answer."""
HEAD_BYTES_MAX: Final = 16 * 1024
ZMTP: Final = b"\xff"
_GREETING: Final = ZMTP + bytes(8) + b"\x7f"
_HANDSHAKE: Final = b"\x16"
ENDED: Final = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)
"""What TLS raises when the other side has only hung up."""
_NOT_NOW: Final = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
_NO_HANDSHAKE: Final = "tls: first record does not look like a TLS handshake"
_HUNG_UP: Final = "the peer has hung up after the handshake: its log says why"


class Security(Protocol):
    """What members show each other. Any thread may ask."""

    def wrap(self, connection: socket.socket, host: str) -> ssl.SSLSocket:
        """Begin TLS with a server that should be `host`, or with a client if that is "".

        Raises RefusedError while there is no certificate to show.
        """

    def refusal(self, tls: ssl.SSLSocket, host: str) -> str:
        """Return why somebody is not trusted although the handshake has succeeded, or ""."""

    def reason(self, error: OSError) -> str:
        """Say in words why TLS has failed; "" if the connection has only ended."""

    def page(self, head: bytes) -> bytes:
        """Return the answer to an HTTP request."""


@frozen
class TunnelSettings:
    """`folder` is for sockets and nobody else's; `descriptors` listen, for TLS alone."""

    folder: Path
    security: Security
    descriptors: tuple[int, ...] = ()
    plaintext: bool = False
    """Whether to fall back to plaintext, until no member can be of release 0.1."""
    keeps_plaintext: bool = False
    """Whether that fallback never ends (--unsafe-peer-plaintext)."""
    accepts_http_peers: bool = False
    """Whether members that are still at http:// URLs may connect in plaintext."""
    run_dir: Path | None = None
    """Where a raft node takes connections of its own (direct.py); None if there are none."""


class TunnelRoute:
    """How to reach a place by TLS. The door's threads write, the actor's reads."""

    def __init__(
        self, path: Path, place: tuple[str, str, int], user_timeout_ms: int, *, is_bulk: bool
    ) -> None:
        self.endpoint = f"ipc://{path}"
        self.path = path
        self.host, self.address, self.port = place
        self.user_timeout_ms = user_timeout_ms
        self.is_bulk = is_bulk
        self.is_open = True
        self.unreached = 0
        """How often nobody has taken the connection."""
        self.pause = 0.0
        """How long a try that fails is held, so that ZeroMQ, which the door always takes, waits."""
        self.trouble = ""
        """Why there is no connection, as far as the last try has told."""
        self.plain: Pair | None = None
        """The latest link, open or closed, if it was one without TLS."""

    @property
    def speaks_plaintext(self) -> bool:
        """Whether there is a link on this way, and without TLS."""
        return self.plain is not None and self.plain.is_open


class TlsTunnel:
    """See the module docstring. Public methods are for the thread that made it."""

    def __init__(self, settings: TunnelSettings, timing: Timing) -> None:
        self.plaintext = settings.plaintext
        self.has_http_peer = False
        self.inner = settings.folder / "tls-in"
        """Where ZeroMQ has to listen."""
        self.refused = 0
        self._settings = settings
        self._security = settings.security
        self._timing = timing
        self._unit_seconds = timing.unit_ms / 1000
        self._numbers = 0
        self._ways: dict[TunnelRoute, socket.socket] = {}
        self._next_tries = time.monotonic() + TRY_TLS_SECONDS
        self._closing = threading.Event()
        self._lock = threading.Lock()  # of the next four
        self._threads: set[threading.Thread] = set()
        self._calls: dict[socket.socket, None] = {}
        self._guests: dict[socket.socket, None] = {}
        self._plain_guests: list[Pair] = []
        self._refusals = RefusalLog()
        self._resting: deque[Callable[[], None]] = deque()
        self._turns: defaultdict[tuple[str, int], threading.Lock] = defaultdict(threading.Lock)
        self._failure: BaseException | None = None
        self._pump = SocketRelay(_NOT_NOW)
        self.inner.unlink(missing_ok=True)

    def open(self) -> None:
        """Let others in, as soon as ZeroMQ listens at `inner`."""
        for descriptor in self._settings.descriptors:
            listener = socket.socket(fileno=os.dup(descriptor))
            self._listen(listener, self._receive)

    def close(self) -> None:
        """End all links and threads."""
        self._closing.set()
        self._pump.stop()
        with self._lock:
            threads = list(self._threads)
            for connection in (*self._calls, *self._guests):
                _hang_up(connection)
        deadline = time.monotonic() + CLOSE_SECONDS
        for thread in threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        self._go_on()
        self._pump.close()
        for path in (self.inner, *(way.path for way in self._ways)):
            path.unlink(missing_ok=True)

    def tick(self, log: Logger) -> None:
        """Write down who was refused; crash if a thread has. Call it often."""
        failure = self._failure or self._pump.failure
        if failure is not None:
            raise failure
        self._go_on()
        self._refusals.write(log)
        self._close_plaintext()
        now = time.monotonic()
        if self.plaintext and now >= self._next_tries:
            self._next_tries = now + TRY_TLS_SECONDS
            for way in self._ways:
                if way.speaks_plaintext:
                    self._start(partial(self._try_tls, way))

    # ---- ways out ----

    def way(self, place: tuple[str, str, int], patience: int) -> TunnelRoute:
        """Return a new way to (host name, its address, port); see Channel for `patience`."""
        self._numbers += 1
        if len(self._turns) > PLACES_MAX:  # of strangers, mostly
            self._turns.clear()
        path = self._settings.folder / f"tls-{self._numbers}"
        path.unlink(missing_ok=True)
        user_timeout_ms = round(5000 * self._unit_seconds * patience)
        way = TunnelRoute(path, place, user_timeout_ms, is_bulk=patience >= BULK_PATIENCE)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.bind(str(path))
        listener.listen()
        self._ways[way] = listener
        self._listen(listener, lambda near: self._lead(way, near))
        return way

    def forget(self, way: TunnelRoute) -> None:
        """Close a way that nobody takes any more."""
        listener = self._ways.pop(way)
        way.is_open = False
        way.path.unlink(missing_ok=True)
        self._pump.call(lambda: self._pump.end(listener))

    def _close_plaintext(self) -> None:
        """Close the connections without TLS that are no longer allowed (rule 4)."""
        with self._lock:
            self._plain_guests = [pair for pair in self._plain_guests if pair.is_open]
            pairs = [] if self.plaintext or self.has_http_peer else list(self._plain_guests)
        if not self.plaintext:
            pairs += [way.plain for way in self._ways if way.plain and way.plain.is_open]
        for pair in pairs:
            self._pump.call(pair.close)

    def _lead(self, way: TunnelRoute, near: socket.socket) -> None:
        """Join a connection of ZeroMQ with the member that it is for."""
        near.settimeout(self._timing.handshake_seconds)
        if way.is_bulk:
            self._closing.wait(BULK_SECONDS)
        try:
            with self._turns[way.address, way.port]:
                if not way.is_open or _has_hung_up(near):
                    raise ConnectionAbortedError  # ZeroMQ has hung up meanwhile
                far, first = self._reach(way, near)
        except RefusedError as error:
            way.trouble = str(error)
            self._refusals.note(PEER_REFUSED, way.trouble, way.address, way.port)
            self._closing.wait(REFUSED_SECONDS)
            near.close()
        except OSError as error:
            way.trouble = error.strerror or str(error)
            self._closing.wait(way.pause)
            shortest = self._unit_seconds / 20  # as ZeroMQ waits where nobody takes it
            way.pause = min(max(2 * way.pause, shortest), 10 * shortest)
            near.close()
        else:
            way.trouble, way.pause = "", 0.0
            pair = Pair(self._pump, near, far)
            way.plain = None if isinstance(far, ssl.SSLSocket) else pair
            self._pump.call(lambda: pair.begin(first))

    def _reach(self, way: TunnelRoute, near: socket.socket) -> tuple[socket.socket, bytes]:
        """Return a connection to the other side, and what has come from there already.

        What ZeroMQ says first is sent: only an answer to it tells that the other side trusts us.
        """
        far = self._connect(way)
        greeting = b""
        with self._judging(far):
            is_plain = self.plaintext and _speaks_first(far)
        if not is_plain:
            with self._judging(far):
                greeting = near.recv(PIECE_BYTES)
            try:
                return self._greet(way, far, greeting)
            except RefusedError as error:
                if not self.plaintext:
                    raise
                told = "no TLS with a peer: speaking plaintext"
                self._refusals.note(told, str(error), way.address, way.port)
            far = self._connect(way)
            with self._judging(far):
                far.sendall(greeting)
        return far, b""

    def _connect(self, way: TunnelRoute) -> socket.socket:
        far = socket.socket(socket.AF_INET6 if ":" in way.address else socket.AF_INET)
        far.settimeout(3 * self._unit_seconds)
        try:
            far.connect((way.address, way.port))
        except OSError:
            way.unreached += 1
            far.close()
            raise
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, way.user_timeout_ms)
        far.settimeout(self._timing.dial_seconds)
        return far

    def _greet(
        self, way: TunnelRoute, far: socket.socket, greeting: bytes
    ) -> tuple[ssl.SSLSocket, bytes]:
        """Shake hands with a member, greet it, and return its answer."""
        with self._held(far, self._calls):
            tls = self._shake_hands(far, way.host)
            with self._judging(tls):
                try:
                    tls.sendall(greeting)
                    first = tls.recv(PIECE_BYTES)
                except (*ENDED, ConnectionError):
                    first = b""
                if not first:
                    raise RefusedError(_HUNG_UP)
            return tls, first

    def _try_tls(self, way: TunnelRoute) -> None:
        """End a link without TLS if it can have one with it by now: ZeroMQ dials again."""
        with suppress(OSError, RefusedError):
            far = self._connect(way)
            with self._judging(far):
                if _speaks_first(far):
                    raise ConnectionAbortedError
            self._greet(way, far, _GREETING)[0].close()
            if way.plain is not None:
                self._pump.call(way.plain.close)

    # ---- guests ----

    def _receive(self, guest: socket.socket) -> None:
        """Let somebody in, or say why not."""
        with suppress(OSError), self._held(guest, self._guests):
            with self._judging(guest):
                guest.settimeout(self._timing.handshake_seconds)
                guest.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            host, port = remote_of(guest)
            try:
                self._let_in(guest)
            except RefusedError as error:
                with self._lock:
                    self.refused += 1
                self._refusals.note(GUEST_REFUSED, str(error), host, port)

    def _let_in(self, guest: socket.socket) -> None:
        with self._judging(guest):
            first = guest.recv(1, socket.MSG_PEEK)
            if not first:
                raise ConnectionAbortedError  # somebody wanted to know whether the port is open
            if first == ZMTP and (self.plaintext or self.has_http_peer):
                pair = self._bring_in(guest, b"")
                with self._lock:
                    self._plain_guests.append(pair)
                return
            run_dir = self._settings.run_dir
            if run_dir is not None and guest.recv(len(GREETING), socket.MSG_PEEK) == GREETING:
                hand_over(guest, run_dir, is_secure=True)
                return
            if first != _HANDSHAKE:
                guest.recv(PIECE_BYTES)  # else it is reset
                raise RefusedError(_NO_HANDSHAKE)
        tls = self._shake_hands(guest, "")
        with self._judging(tls):
            said = tls.recv(PIECE_BYTES)
            if said.startswith(ZMTP):
                self._bring_in(tls, said)
                return
            until = time.monotonic() + self._timing.handshake_seconds
            while b"\r\n\r\n" not in said:
                more = tls.recv(PIECE_BYTES)
                if not more or len(said) > HEAD_BYTES_MAX or time.monotonic() > until:
                    raise ConnectionAbortedError
                said += more
            tls.sendall(self._security.page(said))
            tls.unwrap().close()

    def _bring_in(self, guest: socket.socket, said: bytes) -> Pair:
        inner = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        with self._judging(inner):
            inner.connect(str(self.inner))
        pair = Pair(self._pump, inner, guest)
        self._pump.call(lambda: pair.begin(said))
        return pair

    # ---- threads ----

    def _shake_hands(self, connection: socket.socket, host: str) -> ssl.SSLSocket:
        with self._judging(connection):
            tls = self._security.wrap(connection, host)
        with self._judging(tls):
            tls.do_handshake()
            if refusal := self._security.refusal(tls, host):
                raise RefusedError(refusal)
        return tls

    @contextmanager
    def _judging(self, connection: socket.socket) -> Iterator[None]:
        """Close a connection if anything fails on it; what TLS complains of is a refusal."""
        try:
            yield
        except OSError as error:
            connection.close()
            if why := self._security.reason(error):
                raise RefusedError(why) from None
            raise
        except RefusedError:
            connection.close()
            raise

    @contextmanager
    def _held(self, connection: socket.socket, among: dict[socket.socket, None]) -> Iterator[None]:
        """Let `close` end what a thread waits for, and newer guests if there are too many."""
        with self._judging(connection):
            handle = connection.dup()  # the first one is TLS's soon
        with self._lock:
            among[handle] = None
            if len(self._guests) > GUESTS_MAX:
                _hang_up(next(iter(self._guests)))
            if self._closing.is_set():
                _hang_up(handle)
        try:
            yield
        finally:
            with self._lock:
                del among[handle]
            handle.close()

    def _listen(self, listener: socket.socket, serve: Callable[[socket.socket], None]) -> None:
        """Have each connection served by a thread of its own, until it is joined or ended."""
        listener.setblocking(False)

        def accept(_: int) -> None:
            try:
                connection, _ = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise
                self._pump.forget(listener)
                self._resting.append(watch)
                return
            self._start(lambda: serve(connection))

        def watch() -> None:
            if listener.fileno() >= 0:  # else its way was given up meanwhile
                self._pump.watch(listener, accept)

        self._pump.call(watch)

    def _go_on(self) -> None:
        """Accept again where there was no room."""
        while self._resting:
            self._pump.call(self._resting.popleft())

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except BaseException as error:  # noqa: BLE001 - raised again by `tick`
                self._failure = error
            with self._lock:
                self._threads.discard(thread)

        # At normal priority: a starved thread that holds the GIL would stall established links.
        thread = threading.Thread(target=run, name="handshake", daemon=True)
        with self._lock:
            self._threads.add(thread)
        thread.start()


def _hang_up(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _has_hung_up(connection: socket.socket) -> bool:
    """Return whether the other side has closed the connection, even with data still unread."""
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(0))


def _speaks_first(far: socket.socket) -> bool:
    """Whether the other side greets at once: then it is ZeroMQ, without TLS."""
    patience = far.gettimeout()
    far.settimeout(GREETING_SECONDS)
    try:
        return far.recv(1, socket.MSG_PEEK) == ZMTP
    except TimeoutError:
        return False
    finally:
        far.settimeout(patience)
