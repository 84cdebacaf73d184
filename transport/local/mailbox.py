"""An actor's mailbox: a pykka inbox that reads the actor's incoming streams.

The actor's own thread polls the socket, so a message from another process needs no extra thread
hop, and the actor still handles one message at a time. Frames are drained eagerly into a bounded
queue, because libzmq cannot report how many messages it holds.

The actor receives a Flush whenever the inbox is empty, or after BATCH_MAX messages. That is when it
commits, fsyncs and sends the batch's output, so group commit needs no timer. Timers are messages
too: a Tick arrives at least every `tick_seconds`. There is at most one Tick per batch, so an actor
with a slow Tick handler still handles its other messages.

The mailbox waits with one epoll over all descriptors, because zmq_poll would query every socket on
each of the several polls per batch. A ZeroMQ descriptor (ZMQ_FD) is edge-triggered, so a socket
must be read until it is empty. The mailbox's own socket is emptied before the actor blocks. Within
a batch, the counters in shared memory show more cheaply whether more frames have been sent.
"""

from __future__ import annotations

import os
import select
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import zmq
from pykka._envelope import Envelope

from trouped.base.records import message
from trouped.transport.local.streams import Links, Received, has_more
from trouped.transport.shm.table import Cell, SharedTable

BATCH_MAX: Final = 256
QUEUE_MAX: Final = 4096
LINGER_SECONDS: Final = 0.001


@message
class Flush:
    """End of a batch. Never crosses a process boundary."""


@message
class Tick:
    """A timer message; `now` is CLOCK_MONOTONIC in seconds. Never crosses a process boundary."""

    now: float


_FLUSH: Final = Envelope(Flush())
_INTERESTS: Final = {
    int(zmq.POLLIN): select.EPOLLIN,
    int(zmq.POLLOUT): select.EPOLLOUT,
    int(zmq.POLLIN | zmq.POLLOUT): select.EPOLLIN | select.EPOLLOUT,
}


class _Watched(NamedTuple):
    """A watched socket or descriptor, and the callback to run when it is ready."""

    source: int | zmq.Socket[Any]
    callback: Callable[[], None]
    events: int


class Mailbox:
    """Implements pykka's ActorInbox over the PULL socket of `links` and a local queue.

    Invariant: before the mailbox blocks, every socket has been found empty since its descriptor
    last signalled.
    """

    def __init__(self, links: Links, shm: SharedTable, name: str, *, tick_seconds: float) -> None:
        self.links = links
        self._shm_slots = shm.slots
        block = shm.block(name)
        self._batches = block + int(Cell.BATCHES)
        self._items = block + int(Cell.ITEMS)
        self._tag = block + int(Cell.TAG)
        self._loops = block + int(Cell.LOOPS)
        self._tick_seconds = tick_seconds
        self._next_tick = time.monotonic()
        self._local: deque[Envelope[Any]] = deque()
        self._queue: deque[Received] = deque()
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll = select.epoll()
        self._epoll.register(self._wake, select.EPOLLIN)
        self._socket = int(links.socket.getsockopt(zmq.FD))
        self._epoll.register(self._socket, select.EPOLLIN)
        self._watched: dict[int, _Watched] = {}  # by descriptor
        self._socket_empty = False  # the socket was empty when it was last checked
        self._ready: set[int] = set()  # descriptors of watched sockets that may still be ready
        self._since_flush = 0
        self._flushed = True
        self._ticked = False
        self.lingers = False
        """Whether to busy-wait if the last message arrived quickly; see `_busy_wait`."""
        self._came_soon = False

    def put(self, envelope: Envelope[Any], /) -> None:
        """Queue a process-local message, such as a stop request. Any thread may call this."""
        self._local.append(envelope)
        os.eventfd_write(self._wake, 1)

    def get(self) -> Envelope[Any]:
        """Return the next message; blocks only after a Flush."""
        while True:
            if self._local:
                return self._local.popleft()
            now = time.monotonic()
            if now >= self._next_tick and not self._ticked:
                self._ticked = True
                self._next_tick = now + self._tick_seconds
                self.links.tick(now)
                self._flushed = False
                return Envelope(Tick(now))
            if self._queue and self._since_flush < BATCH_MAX:
                return self._take()
            if not self._flushed:
                if self._watched:
                    self._poll(0.0)
                elif self.links.has_pending():
                    self._drain()
                if self._queue and self._since_flush < BATCH_MAX:
                    return self._take()
                self._since_flush = 0
                self._flushed = True
                self._ticked = False
                self._shm_slots[self._batches] += 1
                return _FLUSH
            self._since_flush = 0
            if not self._socket_empty:
                self._read_until_empty()
            elif self._ready:
                self._poll(0.0)
            elif not self._queue:
                self._wait(now)

    def watch(
        self,
        source: int | zmq.Socket[Any],
        callback: Callable[[], None],
        events: int = zmq.POLLIN,
    ) -> None:
        """Call `callback` on the actor's thread whenever `source` is ready; a Flush follows."""
        if isinstance(source, int):
            descriptor, wanted = source, _INTERESTS[int(events)]
        else:
            descriptor, wanted = int(source.getsockopt(zmq.FD)), select.EPOLLIN
        self._watched[descriptor] = _Watched(source, callback, int(events))
        self._epoll.register(descriptor, wanted)
        if not isinstance(source, int):
            self._ready.add(descriptor)

    def unwatch(self, source: int | zmq.Socket[Any]) -> None:
        """Stop watching `source`. Call this before closing it."""
        for descriptor, watched in self._watched.items():
            if watched.source is source or descriptor == source:
                del self._watched[descriptor]
                self._epoll.unregister(descriptor)
                self._ready.discard(descriptor)
                return

    def wake_at(self, when: float) -> None:
        """Schedule the next Tick for time `when` (CLOCK_MONOTONIC) at the latest."""
        if when < self._next_tick:
            self._next_tick = when

    def empty(self) -> bool:
        """Return whether no process-local message is queued; pykka rejects these after a stop."""
        return not self._local

    def peek(self) -> list[Received]:
        """Return the queued messages that have not been handled yet. Any thread may call this."""
        return list(self._queue)

    def _take(self) -> Envelope[Any]:
        received = self._queue.popleft()
        self.links.handled(received[0])
        self.links.taken = received
        self._since_flush += 1
        self._flushed = False
        self._shm_slots[self._items] += received[2]
        return Envelope(received[1])

    def _poll(self, seconds: float) -> None:
        """Wait up to `seconds`, queue the received frames, and run the callbacks that are ready."""
        ready = self._ready
        readable = False
        for descriptor, _ in self._epoll.poll(seconds):
            if descriptor == self._socket:
                readable = True
            elif descriptor == self._wake:
                os.eventfd_read(self._wake)
            else:
                ready.add(descriptor)
        if readable or (not self._socket_empty and self.links.has_pending()):
            self._drain()
        for descriptor in tuple(ready) if ready else ():
            self._call_back(descriptor)

    def _read_until_empty(self) -> None:
        """Read the socket until it is empty or the queue is full."""
        while len(self._queue) < QUEUE_MAX:
            if not has_more(self.links.socket):
                self._socket_empty = True
                return
            self._drain()

    def _drain(self) -> None:
        """Read one frame, and continue while shared memory shows that more have been sent."""
        links = self.links
        receive, queue = links.socket.recv, self._queue
        self._socket_empty = False
        try:
            for _ in range(QUEUE_MAX - len(queue)):
                accepted = links.accept(receive(zmq.NOBLOCK))
                if accepted is not None:
                    queue.append(accepted)
                else:
                    self._flushed = False  # a stream may have opened; a Flush sends its backlog
                if not links.has_pending():
                    return
        except zmq.Again:
            self._socket_empty = True

    def _call_back(self, descriptor: int) -> None:
        watched = self._watched.get(descriptor)
        if watched is None:  # another callback has just unwatched it
            return
        source = watched.source
        if isinstance(source, int):
            self._ready.discard(descriptor)
        elif not source.getsockopt(zmq.EVENTS) & watched.events:  # type: ignore[operator]
            self._ready.discard(descriptor)
            return
        watched.callback()
        self._flushed = False

    def _wait(self, now: float) -> None:
        self._shm_slots[self._tag] = 0
        until = self._next_tick
        hello = self.links.next_hello()
        if hello is not None:
            until = min(until, hello)
        if self.lingers:
            soon = now + LINGER_SECONDS
            self._poll(
                max(0.0, until - now) if not self._came_soon else self._busy_wait(soon, until)
            )
            self._came_soon = bool(self._queue) and time.monotonic() < soon
        else:
            self._poll(max(0.0, until - now))
        if hello is not None:
            self.links.tick(time.monotonic())
        self._shm_slots[self._loops] += 1

    def _busy_wait(self, soon: float, until: float) -> float:
        """Poll until `soon`; return how long to block afterwards, or 0.0 if an event has arrived.

        Waking a sleeping CPU takes about 25 us, and the request of a single client involves about a
        dozen wake-ups. The loop yields to every other runnable process on this CPU.
        """
        poll, end = self._epoll.poll, min(soon, until)
        while not poll(0.0):
            os.sched_yield()
            now = time.monotonic()
            if now >= end:
                return max(0.0, until - now)
        return 0.0
