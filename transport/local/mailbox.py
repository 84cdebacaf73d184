"""An actor's mailbox: the queue from which pykka takes the actor's next message.

The mailbox merges messages from other actors, which arrive on a ZeroMQ socket (streams.py), with
messages that originate in this process. The actor's own thread polls the socket. So no second
thread has to pass messages on, and the actor still handles one message at a time. Received messages
are moved eagerly into a bounded queue, because libzmq cannot report how many it holds.

The mailbox generates two messages itself:

- A Flush is delivered when no message is waiting, or after BATCH_MAX messages. The messages between
  two Flushes form a *batch*. On a Flush the actor commits, fsyncs and sends the output of the whole
  batch, so group commit needs no timer.
- A Tick is the actor's timer, and is delivered at least every `tick_seconds`. There is at most one
  Tick per batch, so an actor with a slow Tick handler still handles its other messages.

An actor can ask the mailbox to watch other sockets too. The mailbox waits for all sockets with one
epoll. It avoids zmq_poll, which queries every socket on each call, because there are several polls
per batch.

The descriptor of a ZeroMQ socket (ZMQ_FD) is edge-triggered: it does not signal again for messages
that were left unread. So the mailbox reads its own socket until it is empty before the actor
blocks. In the middle of a batch, the mailbox instead looks at the message counts that senders keep
in shared memory. Reading those counts is cheaper than asking the socket whether more has arrived.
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


@message
class Flush:
    """Tells an actor that a batch of messages has ended, so it should commit and send.

    The actor's own mailbox generates this message. It is never sent to another process.
    """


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
    """Supplies an actor's messages to pykka, by implementing pykka's ActorInbox interface.

    Messages from other actors arrive on the ZeroMQ PULL socket of `links`. Messages from within
    this process arrive through `put`.

    Invariant: the mailbox blocks only after it has read every socket until empty since that socket
    last signalled. ZeroMQ would not signal again for messages that were left unread.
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

    def put(self, envelope: Envelope[Any], /) -> None:
        """Queue a process-local message, such as a stop request. Any thread may call this."""
        self._local.append(envelope)
        os.eventfd_write(self._wake, 1)

    def get(self) -> Envelope[Any]:
        """Return the actor's next message, which may be a generated Flush or Tick.

        If no message is waiting, the current batch is first ended with a Flush. Only the call after
        that blocks.
        """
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
        """Call `callback` on the actor's thread whenever the socket or descriptor is ready.

        The actor then gets a Flush message, so that it can commit and send the callback's work.
        """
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
        """Deliver the actor's next Tick (timer message) no later than `when` (CLOCK_MONOTONIC)."""
        if when < self._next_tick:
            self._next_tick = when

    def empty(self) -> bool:
        """Return whether no process-local message is queued.

        After the actor has stopped, pykka uses this method to find the remaining messages and
        reject them.
        """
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
        """Move frames from the ZeroMQ socket into the mailbox's queue.

        After the first frame, reading continues only while the senders' message counters in shared
        memory show that another frame is waiting, and while the queue has room.
        """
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
        self._poll(max(0.0, until - now))
        if hello is not None:
            self.links.tick(time.monotonic())
        self._shm_slots[self._loops] += 1
