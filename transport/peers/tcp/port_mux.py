"""Sorts who comes to the peer port in plaintext: raft nodes of other members, and all others.

A raft node says so at once (direct.GREETING), and its connection is handed, unread, to that of this
member. Who speaks HTTP is answered here. All others are ZeroMQ's, which listens at a private Unix
socket. A pump joins the two: what ZeroMQ tells of a connection's end, and what it turns away, stays
as it is. Who says nothing for SILENCE_SECONDS is ZeroMQ's too, since there are some that wait for
its greeting.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from trouped.transport.peers.frame import GREETING
from trouped.transport.peers.tcp.connection import hand_over
from trouped.transport.peers.zeromq.connection import Poll
from trouped.transport.peers.zeromq.relay import NO_ROOM, Pair, SocketRelay

SILENCE_SECONDS: Final = 0.05
ACCEPTS_PER_TURN: Final = 64
HEAD_BYTES_MAX: Final = 16 * 1024
HEAD_SECONDS: Final = 5.0
ASKING_MAX: Final = 64
"""Who asks by HTTP when there are so many takes the place of the first."""


class PortMux:
    """See the module docstring. One thread uses it; the pump begins with the first who needs it."""

    def __init__(
        self, poll: Poll, run_dir: Path, page: Callable[[bytes], bytes] | None = None
    ) -> None:
        """`page` answers the head of an HTTP request."""
        self.inner = run_dir / "peers-in"
        """Where ZeroMQ has to listen."""
        self.inner.unlink(missing_ok=True)
        self._poll = poll
        self._run_dir = run_dir
        self._listeners: list[socket.socket] = []
        self._resting = False
        self._page = page
        self._silent: dict[socket.socket, float] = {}
        self._asking: dict[socket.socket, tuple[float, bytearray]] = {}
        self._pump: SocketRelay | None = None

    def open(self, descriptors: Sequence[int]) -> None:
        """Let others in, as soon as ZeroMQ listens at `inner`. The descriptors become its own."""
        for descriptor in descriptors:
            listener = socket.socket(fileno=descriptor)
            listener.setblocking(False)
            self._listeners.append(listener)
        self._watch()

    def close(self) -> None:
        """Close everything; root keeps the port open."""
        for listener in self._listeners:
            if not self._resting:
                self._poll.unwatch(listener.fileno())
            listener.close()
        for guest in list(self._silent):
            self._take(guest).close()
        for guest in list(self._asking):
            self._hang_up(guest)
        if self._pump is not None:
            self._pump.stop()
            self._pump.close()
        self.inner.unlink(missing_ok=True)

    def tick(self, now: float) -> None:
        """Let go of who says nothing. Call it often."""
        if self._pump is not None and self._pump.failure is not None:
            raise self._pump.failure
        if self._resting:
            self._watch()
        for guest in [guest for guest, until in self._silent.items() if now >= until]:
            self._relay(self._take(guest))
        for guest in [guest for guest, (until, _) in self._asking.items() if now >= until]:
            self._hang_up(guest)

    def _watch(self) -> None:
        self._resting = False
        for listener in self._listeners:
            self._poll.watch(listener.fileno(), partial(self._accept, listener))

    def _rest(self) -> None:
        """Let others wait until the next tick."""
        if not self._resting:
            self._resting = True
            for listener in self._listeners:
                self._poll.unwatch(listener.fileno())

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            if self._resting:
                return
            try:
                guest, _ = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise
                self._rest()
                return
            guest.setblocking(False)
            if not self._sort(guest):
                until = time.monotonic() + SILENCE_SECONDS
                self._silent[guest] = until
                self._poll.watch(guest.fileno(), partial(self._spoken, guest))
                self._poll.wake_at(until)

    def _spoken(self, guest: socket.socket) -> None:
        self._take(guest)
        if not self._sort(guest):
            self._relay(guest)

    def _take(self, guest: socket.socket) -> socket.socket:
        del self._silent[guest]
        self._poll.unwatch(guest.fileno())
        return guest

    def _sort(self, guest: socket.socket) -> bool:
        """Send somebody on; False if he has said nothing yet."""
        try:
            first = guest.recv(len(GREETING), socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            guest.close()
            return True
        if first == GREETING:
            hand_over(guest, self._run_dir, is_secure=False)
        elif self._page is not None and first[:1].isupper():  # a method of HTTP
            if len(self._asking) >= ASKING_MAX:
                self._hang_up(next(iter(self._asking)))
            self._asking[guest] = time.monotonic() + HEAD_SECONDS, bytearray()
            self._poll.watch(guest.fileno(), partial(self._asked, guest, self._page))
        else:
            self._relay(guest)
        return True

    def _asked(self, guest: socket.socket, page: Callable[[bytes], bytes]) -> None:
        """Read on, and answer when the head of the request is there."""
        head = self._asking[guest][1]
        try:
            said = guest.recv(HEAD_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            said = b""
        head += said
        if b"\r\n\r\n" in head:
            with suppress(OSError):
                guest.send(page(bytes(head)))  # pages are short: there is room for them
        elif said and len(head) < HEAD_BYTES_MAX:
            return
        self._hang_up(guest)

    def _hang_up(self, guest: socket.socket) -> None:
        del self._asking[guest]
        self._poll.unwatch(guest.fileno())
        guest.close()

    def _relay(self, guest: socket.socket) -> None:
        """Join somebody with ZeroMQ. If there is no room for him he is let go, and dials again."""
        try:
            if self._pump is None:
                self._pump = SocketRelay()
            inner = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        except OSError as error:
            guest.close()
            if error.errno not in NO_ROOM:
                raise
            self._rest()
            return
        inner.setblocking(False)
        try:
            inner.connect(os.fspath(self.inner))
        except OSError:  # its queue is full
            inner.close()
            guest.close()
            return
        pair = Pair(self._pump, inner, guest)
        self._pump.call(lambda: pair.begin(b""))
