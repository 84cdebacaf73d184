"""Simulates the part of ZeroMQ that actors use, whose own threads would run in real time.

An `ipc://` address delivers at once. A `tcp://` address leads over the simulated network to the
peer listener of the machine at that address, which is its only PULL socket with a monitor.
"""

from __future__ import annotations

import os
import select
import struct
from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import msgpack
import zmq

from trouped.actors.simulated.network import Network, Stream
from trouped.actors.simulated.scheduler import Process

RECONNECT_SECONDS: Final = 0.2
_READABLE: Final = int(zmq.POLLIN)
_WRITABLE: Final = int(zmq.POLLOUT)


class Bus:
    """Stands in for a `zmq.Context`."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.scheduler = network.scheduler
        self.bound: dict[str, Socket] = {}
        self.early_frames: dict[str, deque[bytes]] = defaultdict(deque)
        """The frames for each address that has not been bound yet."""
        self.intercept: Callable[[Process, bytes], bytes] = lambda sender, frame: frame
        """Sees each frame that is sent to a mailbox, and returns the frame to deliver."""

    def socket(self, kind: int) -> Socket:
        """Return a new PUSH, PULL or ROUTER socket."""
        return {int(zmq.PUSH): _Push, int(zmq.ROUTER): Router}.get(kind, Socket)(self)

    def poller(self) -> _Poller:
        """Return a stand-in for a `zmq.Poller`."""
        return _Poller(self)

    def term(self) -> None:
        """Do nothing, since all processes share the bus."""


class Socket:
    """A socket that receives. Its descriptor is readable for as long as a frame is waiting."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._process = bus.scheduler.thread.process
        self._process.at_exit[self] = self.close
        self._options: dict[int, int] = {}
        self._monitor: Socket | None = None
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.frames: deque[bytes] = deque()
        self.closed = False
        self.on_close: list[Callable[[], None]] = []

    def setsockopt(self, option: int, value: int) -> None:
        """Set an option. Only SNDHWM has an effect."""
        self._options[option] = value

    def getsockopt(self, option: int) -> int:
        """Return FD or EVENTS."""
        return self.descriptor if option == zmq.FD else self._events()

    get = getsockopt

    def _events(self) -> int:
        return _READABLE if self.frames else 0

    def get_monitor_socket(self, events: int) -> Socket:
        """Return the socket that reports connections and disconnections."""
        self._monitor = Socket(self._bus)
        return self._monitor

    def disable_monitor(self) -> None:
        """Stop reporting."""
        self._monitor = None

    def bind(self, address: str) -> None:
        """Receive what is sent to an address."""
        self._bus.bound[self._process.machine.address if self._monitor else address] = self
        for frame in self._bus.early_frames.pop(address, ()):
            self.deliver(frame)

    def deliver(self, frame: bytes) -> None:
        """Queue a frame for `recv`."""
        if not self.closed:
            if not self.frames:
                os.eventfd_write(self.descriptor, 1)
            self.frames.append(frame)

    def recv(self, flags: int = 0) -> bytes:
        """Return the next frame. With NOBLOCK, raises zmq.Again instead of waiting."""
        while not self.frames:
            if flags:
                raise zmq.Again
            self._bus.scheduler.suspend(descriptor=self.descriptor)
        if len(self.frames) == 1:
            os.eventfd_read(self.descriptor)
        return self.frames.popleft()

    def recv_multipart(self, flags: int = 0) -> list[bytes]:
        """Return the next message."""
        return [self.recv(flags)]

    def close(self, linger: int = 0) -> None:
        """Close the socket, and drop its frames."""
        if not self.closed:
            self.closed = True
            self.frames.clear()
            os.close(self.descriptor)
            self._process.at_exit.pop(self, None)
            while self.on_close:
                self.on_close.pop()()


class Router(Socket):
    """A control socket. A client calls `request`, and then reads `replies`."""

    def __init__(self, bus: Bus) -> None:
        super().__init__(bus)
        self.replies: list[dict[str, Any]] = []

    def request(self, fields: dict[str, Any]) -> None:
        """Queue a control command."""
        self.deliver(msgpack.packb(fields))

    def recv_multipart(self, flags: int = 0) -> list[bytes]:
        """Return the next request, after its client's identity."""
        return [b"client", self.recv(flags)]

    def send_multipart(self, parts: list[bytes], flags: int = 0) -> None:
        """Reply."""
        self.replies.append(msgpack.unpackb(parts[-1]))


class _Push(Socket):
    def __init__(self, bus: Bus) -> None:
        super().__init__(bus)
        self._address = ""
        self._route: tuple[str, str] | None = None  # None for a mailbox
        self._stream: Stream | None = None
        self._connections = 0

    def connect(self, address: str) -> None:
        self._address = address
        if address.startswith("tcp://"):
            self._route = self._process.machine.address, urlsplit(address).hostname or ""
            self._dial_after(0.0)

    def send(self, frame: bytes, flags: int = 0) -> None:
        if not self._process.is_alive:
            return
        if self._route is None:
            self._send_to_mailbox(self._bus.intercept(self._process, frame))
        elif self._stream is not None and self._events():
            self._stream.send(frame)
        else:
            os.eventfd_write(self.descriptor, 1)
            os.eventfd_read(self.descriptor)  # not ready until there is room again
            raise zmq.Again

    def _send_to_mailbox(self, frame: bytes) -> None:
        receiver = self._bus.bound.get(self._address)
        if receiver is None:
            self._bus.early_frames[self._address].append(frame)
        elif len(receiver.frames) < self._options[zmq.SNDHWM]:
            receiver.deliver(frame)
        else:
            raise zmq.Again

    def _events(self) -> int:
        stream = self._stream
        return _WRITABLE if stream and len(stream.in_flight) < self._options[zmq.SNDHWM] else 0

    def _dial_after(self, seconds: float) -> None:
        assert self._route is not None
        seconds += self._bus.network.round_trip_seconds(*self._route)
        self._bus.scheduler.after(seconds, self._dial, *self._route)

    def _dial(self, source: str, target: str) -> None:
        network, listener = self._bus.network, self._bus.bound.get(target)
        if self.closed:
            return
        if not (network.connects(source, target) and target in network.peer_ports):
            self._report(zmq.EVENT_CLOSED, zmq.EVENT_CONNECT_RETRIED)
        elif listener is not None and not listener.closed:
            lose = partial(self._lose, self._connections)
            self._stream = Stream(network, (source, target), partial(self._arrived, listener), lose)
            back = Stream(network, (target, source), lambda _: lose(), lose)
            listener.on_close.append(partial(back.send, b""))
            self._report(zmq.EVENT_HANDSHAKE_SUCCEEDED)
            return
        self._dial_after(RECONNECT_SECONDS)

    def _arrived(self, listener: Socket, frame: bytes) -> None:
        listener.deliver(frame)
        if not self.closed:
            os.eventfd_write(self.descriptor, 1)

    def _lose(self, connection: int) -> None:
        if connection == self._connections and not self.closed:
            self._connections += 1
            self._stream = None
            self._report(zmq.EVENT_DISCONNECTED, zmq.EVENT_CONNECT_RETRIED)
            self._dial_after(0.0)

    def _report(self, *events: int) -> None:
        for event in events:
            if self._monitor is not None:
                self._monitor.deliver(struct.pack("=Hi", event, 0))


class _Poller:
    def __init__(self, bus: Bus) -> None:
        self._scheduler = bus.scheduler
        self._epoll = select.epoll()
        self._sources: dict[int, Any] = {}

    def register(self, source: Socket | int, events: int) -> None:
        descriptor = source if isinstance(source, int) else source.descriptor
        self._sources[descriptor] = source
        self._epoll.register(descriptor, select.EPOLLIN)

    def unregister(self, source: Socket | int) -> None:
        self._epoll.unregister(source if isinstance(source, int) else source.descriptor)

    def poll(self, milliseconds: int) -> list[tuple[Any, int]]:
        self._scheduler.suspend(milliseconds / 1000, self._epoll.fileno())
        return [(self._sources[descriptor], _READABLE) for descriptor, _ in self._epoll.poll(0)]
