"""Records how long each message waited in an actor's mailbox and how long its handler took.

Each actor has one Observer, used only by the actor's thread. The Observer writes latency histograms
and the flight recorder, a ring buffer of recent messages, to shared memory. Tools read them there
without involving the actor. Each record carries a *correlation number*, such as a request id or a
Raft index, by which `observe.explain` follows a request from actor to actor.

The cost is about a microsecond per message for both the sender and the receiver, and nothing per
request.
"""

from __future__ import annotations

import time
from typing import Any, Final

from trouped.actors import messages
from trouped.actors.runtime.tap import Taps
from trouped.actors.wire import WIRE, codec
from trouped.transport.local.streams import Correlations, Links
from trouped.transport.shm.latency import Latency
from trouped.transport.shm.recorder import Kind
from trouped.transport.shm.table import Cell, SharedTable

FLUSH_TAG: Final = 250
TICK_TAG: Final = 251
LOCAL_TAG: Final = 252
"""The tag of any other message that never leaves its process."""
SYNC_TAG: Final = 249
"""The tag of a sync of the Raft log, which is not a message and may run on another thread."""
MESSAGE_NAMES: Final = {tag: cls.__name__ for tag, cls in WIRE.items()} | {
    FLUSH_TAG: "Flush",
    TICK_TAG: "Tick",
    LOCAL_TAG: "local message",
    SYNC_TAG: "Sync",
}
"""Maps the number that identifies a message type in shared memory (its tag) to the type's name."""
NOTED_NS: Final = 1_000_000
"""A Tick, or a Flush without messages, is recorded only if it takes at least this long."""
_APPLIED: Final = codec.tags[messages.Applied]
_IN: Final = int(Kind.IN)
_LOCAL: Final = int(Kind.LOCAL)


def _sender(message: messages.PeerReceived) -> int:
    """Return the member that sent the last payload in a delivery."""
    return message.senders[-1] if message.senders else 0


def _applied(message: messages.Applied) -> int:
    """Return the ID of the first request that an Applied answers, or 0 if it answers none."""
    return message.batches[0][1] if message.batches else 0


CORRELATIONS: Final[Correlations] = {
    messages.Propose: lambda message: message.first_id,
    messages.ReadIndex: lambda message: message.id,
    messages.ReadStates: lambda message: message.id,
    messages.Apply: lambda message: message.first_index,
    messages.Applied: _applied,
    messages.AppliedTo: lambda message: message.index,
    messages.Durable: lambda message: message.applied_index,
    messages.PeerReceived: _sender,
}
"""For each message class, the function that returns its correlation number."""


class Observer:
    """Measures one actor's handlers. `begins` and `ends` are called around each of them."""

    def __init__(self, links: Links, shm: SharedTable, name: str) -> None:
        self._links = links
        self._recorder = links.recorder
        self._shm_slots = shm.slots
        first = shm.latency(name)
        # Plain ints: each use of an enum member would add a tenth to the cost per message.
        self._wait = first + int(Latency.WAIT)
        self._work = first + int(Latency.WORK)
        self._flush = first + int(Latency.FLUSH)
        self._wait_ns = first + int(Latency.WAIT_NS)
        self._work_ns = first + int(Latency.WORK_NS)
        self._flush_ns = first + int(Latency.FLUSH_NS)
        self._tick_ns = first + int(Latency.TICK_NS)
        self._operations = shm.block(name) + int(Cell.OPERATIONS)
        self._shm_slots[self._operations] = 0
        self._positions = {other: shm.position(other) for other in shm.names}
        self._correlations = links.correlations
        self._position = shm.position(name)
        self._pending = False
        self.taps = Taps(links, self._position)

    def switch(self, *, on: bool) -> None:
        """Turn the flight recorder and histograms on or off. Message counters are always on."""
        self._recorder.enabled = on

    def begins(self, message: Any, tag: int, began: int) -> int:
        """Record that a handler starts at `began` (CLOCK_MONOTONIC in ns).

        Returns the shared-memory position at which `ends` stores the handler's duration, or 0 if
        the message is not recorded.
        """
        links = self._links
        taken, links.taken = links.taken, None
        if taken is None or not self._recorder.enabled:
            return 0
        self._pending = True
        sender, _, items, sent_ns, sequence, size = taken
        wait = max(0, began - sent_ns)
        slots = self._shm_slots
        slots[self._wait + wait.bit_length()] += 1
        slots[self._wait_ns] += wait
        correlate = self._correlations.get(type(message))
        if self.taps.open:
            self.taps.received(sender, message, items, began, sequence, size, wait)
        return self._recorder.note(
            _IN,
            tag,
            self._positions[sender],
            sequence,
            items,
            size,
            correlate(message) if correlate is not None else 0,
            began,
            wait,
        )

    def ends(self, slot: int, tag: int, began: int) -> None:
        """Record that a handler has returned. `slot` is the result of `begins`."""
        if not self._recorder.enabled:
            return
        work = time.monotonic_ns() - began
        slots = self._shm_slots
        if slot:
            slots[slot] = work or 1
            slots[self._work + work.bit_length()] += 1
            slots[self._work_ns] += work
            return
        if tag == FLUSH_TAG:
            slots[self._flush_ns] += work
            if self._pending:
                slots[self._flush + work.bit_length()] += 1
        else:
            slots[self._tick_ns] += work
        if work >= NOTED_NS or (self._pending and tag == FLUSH_TAG):
            self.note(tag, began, work, slots[self._operations])
        if tag == FLUSH_TAG:
            self._pending = False
            if slots[self._operations]:
                slots[self._operations] = 0

    def found(self, correlation: int, items: int) -> None:
        """Record in the flight recorder that a gateway read `items` results from the database.

        The record stands in for the applier's Applied message, which may never arrive.
        """
        if self._recorder.enabled:
            now, own = time.monotonic_ns(), self._position
            self._recorder.note(_LOCAL, _APPLIED, own, 0, items, 0, correlation, now, work_ns=1)

    def note(self, tag: int, began: int, work: int, operations: int = 0) -> None:
        """Record work that no incoming message triggered, such as a Flush or a sync."""
        self._recorder.note(_LOCAL, tag, self._position, 0, 0, 0, 0, began, 0, work, operations)
