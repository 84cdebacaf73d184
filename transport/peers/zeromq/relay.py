"""Joins sockets in pairs, on a thread of its own: what comes in at one leaves by the other.

It reads only what it can pass on, so a receiver that is slow holds up its sender, and a pair holds
PIECE_BYTES each way at most. When one of a pair ends, both are closed.
"""

from __future__ import annotations

import errno
import queue
import selectors
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

PIECE_BYTES: Final = 64 * 1024
"""Above the longest record of TLS: nothing stays behind in OpenSSL, where epoll does not see it."""
PIECES_PER_TURN: Final = 4
NO_ROOM: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
"""Why somebody can't be accepted now. He waits, and epoll tells of him for ever."""
_READ: Final = selectors.EVENT_READ
_WRITE: Final = selectors.EVENT_WRITE
_NOTHING: Final = memoryview(b"")


class Pair:
    """Two joined sockets. `is_open` may be read by any thread."""

    __slots__ = ("_ends", "_pump", "is_open")

    def __init__(self, pump: SocketRelay, first: socket.socket, second: socket.socket) -> None:
        self.is_open = True
        self._pump = pump
        self._ends = (_End(first, pump.not_now), _End(second, pump.not_now))

    def begin(self, for_first: bytes) -> None:
        """Pass on what was read from the second before; then whatever comes."""
        if not self.is_open:
            return
        for end, other in (self._ends, self._ends[::-1]):
            end.socket.setblocking(False)
            end.on_ready = partial(self._ready, end, other)
            self._pump.watch(end.socket, end.on_ready)
        self._ends[0].waiting = memoryview(for_first)
        self._ready(*self._ends, _WRITE | _READ)

    def _ready(self, end: _End, other: _End, events: int) -> None:
        if not self.is_open:
            return
        try:
            if events & _WRITE:
                end.send()
            if events & _READ and not end.pass_on(other):
                self.close()
                return
        except OSError:
            self.close()
            return
        for one, sink in ((end, other), (other, end)):
            interest = (0 if sink.waiting else _READ) | (_WRITE if one.waiting else 0)
            if interest != one.interest:
                # Who waits for nothing is not watched: epoll tells of a hang-up again and again.
                self._pump.forget(one.socket)
                if interest:
                    self._pump.watch(one.socket, one.on_ready, interest)
                one.interest = interest

    def close(self) -> None:
        """Close both, on the pump's thread."""
        if self.is_open:
            self.is_open = False
            for end in self._ends:
                self._pump.end(end.socket)


class _End:
    """One socket of a pair, and what waits to leave by it."""

    __slots__ = ("_not_now", "interest", "on_ready", "socket", "waiting")

    on_ready: Callable[[int], None]

    def __init__(self, connection: socket.socket, not_now: tuple[type[OSError], ...]) -> None:
        self.socket = connection
        self._not_now = not_now
        self.waiting = _NOTHING
        self.interest = _READ

    def send(self) -> None:
        while self.waiting:
            try:
                sent = self.socket.send(self.waiting)
            except self._not_now:
                return
            self.waiting = self.waiting[sent:]

    def pass_on(self, other: _End) -> bool:
        """Hand the other what has come, as far as it takes it; False when nothing will come."""
        for _ in range(PIECES_PER_TURN):
            if other.waiting:
                break
            try:
                data = self.socket.recv(PIECE_BYTES)
            except self._not_now:
                break
            if not data:
                return False
            other.waiting = memoryview(data)
            other.send()
        return True


class SocketRelay:
    """See the module docstring. `call` is for any thread, all else for the pump's own."""

    def __init__(self, not_now: tuple[type[OSError], ...] = ()) -> None:
        """`not_now` are what sockets raise that can't go on yet, beside BlockingIOError: TLS's."""
        self.not_now: tuple[type[OSError], ...] = (BlockingIOError, *not_now)
        self._selector = selectors.DefaultSelector()
        self._calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._bell, self._ear = socket.socketpair()
        for end in (self._bell, self._ear):
            end.setblocking(False)
        self._stops = False
        self.failure: BaseException | None = None
        """What has ended the thread; for its owner to crash with."""
        self.watch(self._ear, self._answer)
        self._thread = threading.Thread(target=self._run, name="pump", daemon=True)
        self._thread.start()

    def call(self, what: Callable[[], None]) -> None:
        """Have something done on the pump's thread."""
        self._calls.put(what)
        with suppress(BlockingIOError):  # it has been woken already
            self._bell.send(b"\0")

    def watch(
        self, source: socket.socket, callback: Callable[[int], None], events: int = _READ
    ) -> None:
        """Call back with the selector's events when there are any."""
        self._selector.register(source, events, callback)

    def forget(self, source: socket.socket) -> None:
        """Watch it no longer; before it is closed."""
        with suppress(KeyError, ValueError):
            self._selector.unregister(source)

    def end(self, source: socket.socket) -> None:
        """Watch it no longer, and close it."""
        self.forget(source)
        source.close()

    def stop(self) -> None:
        """Return when the thread has ended."""
        self.call(self._stop)
        self._thread.join()

    def close(self) -> None:
        """Close all that is watched, or is to be; after `stop`."""
        self._call()
        for key in list(self._selector.get_map().values()):
            assert isinstance(key.fileobj, socket.socket)
            key.fileobj.close()
        self._selector.close()
        self._bell.close()

    def _stop(self) -> None:
        self._stops = True

    def _answer(self, _: int) -> None:
        self._ear.recv(4096)
        self._call()

    def _call(self) -> None:
        with suppress(queue.Empty):
            while True:
                self._calls.get_nowait()()

    def _run(self) -> None:
        try:
            while not self._stops:
                for key, events in self._selector.select():
                    assert isinstance(key.fileobj, socket.socket)
                    if key.fileobj.fileno() >= 0:  # else closed since, by what came before it
                        key.data(events)
        except BaseException as error:  # noqa: BLE001 - raised again where it ends the process
            self.failure = error
