"""One mmapped file of counters for a whole member: readable by anyone, even of the dead.

Every cell has exactly one writer (an actor's own thread, or root), so no lock is needed and no
count is lost. A block per actor holds who it is and what it is doing; a pair of half-cells per
edge holds what was sent (the sender writes) and what was handled (the receiver writes).
Mailbox depth of an edge = sent - handled of the living stream; what streams that have ended never
handed over is *lost*: all that was sent on them - all that was taken from them.

Layout, in 8-byte slots: HEADER_SLOTS with the names as JSON, then a block of BLOCK_SLOTS for each
actor, then EDGE_SLOTS for each ordered pair of actors, then for each actor LATENCY_SLOTS (see
latency.py) and RECORDER_SLOTS (see recorder.py).
"""

from __future__ import annotations

import json
import mmap
import os
from collections.abc import Iterable, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Final

from trouped.transport.shm.int_constants import IntConstants

HEADER_SLOTS: Final = 256
BLOCK_SLOTS: Final = 2048
EDGE_SLOTS: Final = 16
METRIC_SLOTS: Final = 1920
LATENCY_SLOTS: Final = 256
RECORDS: Final = 256
RECORD_BYTES: Final = 64
RECORDER_SLOTS: Final = 8 + RECORDS * RECORD_BYTES // 8


class State(IntEnum):
    """Where a child is in its life; root writes it, but RUNNING is written by the child."""

    STOPPED = 0
    STARTING = 1
    RUNNING = 2
    STOPPING = 3
    BACKOFF = 4
    FAILED = 5


class Cell(IntConstants):
    """Words of an actor's block."""

    INCARNATION = 0  # root
    PID = 1  # root
    RESTARTS = 2  # root
    STATE = 3  # root, and the child once: STARTING -> RUNNING
    STARTED_NS = 4  # root, CLOCK_BOOTTIME
    LAST_EXIT = 5  # root: wait status of the incarnation before
    LOOPS = 8  # actor: turns of its own loop
    TAG = 9  # actor: wire tag of the message being handled, 0 when idle
    SINCE_NS = 10  # actor: when TAG was set, CLOCK_MONOTONIC
    HANDLED = 11  # actor: messages handled
    BATCHES = 12  # actor: flushes
    ITEMS = 13  # actor: requests inside the messages handled
    CONNECTIONS = 14  # gateway: open client connections
    OPERATIONS = 15  # applier: kv.operations that this Flush carries out
    ACCEPTED = 16  # gateway: the newest incarnation that began to accept clients
    SHARED = 32  # actor: coordination state that others decide by, see actors/shared/
    METRICS = 128  # actor: METRIC_SLOTS counters, read only for display


class Edge(IntConstants):
    """Words of an edge. SENT.. are the sender's, HANDLED.. the receiver's."""

    SENT_STREAM = 0
    SENT = 1
    SENT_BYTES = 2
    SENT_ITEMS = 3
    DROPPED = 4
    SENT_ENDED = 5  # what was sent on streams that have ended
    HANDLED_STREAM = 8
    HANDLED = 9
    HANDLED_ITEMS = 10
    HANDLED_ENDED = 11  # what was taken from streams that have ended
    GAPS = 12


class SharedTable:
    """The mapped file. Words are unsigned 64-bit; `slots[i] += n` is the whole protocol."""

    def __init__(self, path: Path, *, create: Sequence[str] | None = None) -> None:
        """Map the board at `path`; with `create`, make it anew for actors of these names."""
        if create is not None:
            names = list(create)
            slots = BLOCK_SLOTS + len(names) * EDGE_SLOTS + LATENCY_SLOTS + RECORDER_SLOTS
            size = 8 * (HEADER_SLOTS + len(names) * slots)
            header = json.dumps(names).encode()
            assert len(header) < 8 * HEADER_SLOTS
            partial = path.with_suffix(".new")
            with partial.open("wb") as file:
                # Not sparse: a store into a page that a full disk has no block for is a SIGBUS.
                os.posix_fallocate(file.fileno(), 0, size)
                file.write(header)
            partial.rename(path)
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            self._map: mmap.mmap | bytearray = mmap.mmap(
                descriptor, 0, flags=mmap.MAP_SHARED | mmap.MAP_POPULATE
            )
        finally:
            os.close(descriptor)
        header = self._map[: 8 * HEADER_SLOTS].rstrip(b"\0")
        self.names: tuple[str, ...] = tuple(json.loads(header))
        self.slots = memoryview(self._map).cast("Q")
        self._positions = {name: position for position, name in enumerate(self.names)}
        self._edges = HEADER_SLOTS + len(self.names) * BLOCK_SLOTS
        self._latencies = self._edges + len(self.names) ** 2 * EDGE_SLOTS
        self._recorders = self._latencies + len(self.names) * LATENCY_SLOTS

    def position(self, name: str) -> int:
        """Return the number of an actor, as used in stream headers."""
        return self._positions[name]

    def block(self, name: str) -> int:
        """Return the index in `slots` of the first word of an actor's block."""
        return HEADER_SLOTS + self._positions[name] * BLOCK_SLOTS

    def edge(self, sender: str, receiver: str) -> int:
        """Return the index in `slots` of the first word of an edge."""
        row = self._positions[sender] * len(self.names) + self._positions[receiver]
        return self._edges + row * EDGE_SLOTS

    @property
    def buffer(self) -> mmap.mmap | bytearray:
        """The mapping itself, for those who write more than a word at a time."""
        return self._map

    def copy(self) -> SharedTable:
        """Return what the board says now, as a board that no longer changes."""
        made = object.__new__(SharedTable)
        made.__dict__.update(self.__dict__)
        made._map = bytearray(self._map)
        made.slots = memoryview(made._map).cast("Q")
        return made

    def latency(self, name: str) -> int:
        """Return the index in `slots` of the first word of an actor's latency area."""
        return self._latencies + self._positions[name] * LATENCY_SLOTS

    def recorder(self, name: str) -> int:
        """Return the index in `slots` of the first word of an actor's flight recorder."""
        return self._recorders + self._positions[name] * RECORDER_SLOTS

    def get(self, name: str, cell: int) -> int:
        """Read one word of an actor's block."""
        return self.slots[self.block(name) + cell]

    def set(self, name: str, cell: int, value: int) -> None:
        """Write one word of an actor's block."""
        self.slots[self.block(name) + cell] = value

    def depth(self, receiver: str) -> int:
        """Messages sent to an actor over living streams and not yet handled."""
        return sum(self.edge_depth(sender, receiver) for sender in self.names)

    def edge_depth(self, sender: str, receiver: str) -> int:
        """Messages sent over the living stream of an edge and not yet handled; 0 without one."""
        slots, edge = self.slots, self.edge(sender, receiver)
        if slots[edge + Edge.SENT_STREAM] != slots[edge + Edge.HANDLED_STREAM]:
            return 0
        return max(0, slots[edge + Edge.SENT] - slots[edge + Edge.HANDLED])

    def lost(self, sender: str, receiver: str) -> int:
        """Messages sent over streams of an edge that are dead, and never handled."""
        slots, edge = self.slots, self.edge(sender, receiver)
        sent = slots[edge + Edge.SENT_ENDED]
        if slots[edge + Edge.SENT_STREAM] != slots[edge + Edge.HANDLED_STREAM]:
            sent += slots[edge + Edge.SENT]  # its receiver has left it, its sender not yet
        return max(0, sent - slots[edge + Edge.HANDLED_ENDED])


def slots_of(text: str, count: int) -> list[int]:
    """Return a text as so many slots of the board; what finds no room is left out."""
    data = text.encode().ljust(count * 8, b"\0")
    return [int.from_bytes(data[place * 8 : place * 8 + 8], "little") for place in range(count)]


def text_of(slots: Iterable[int]) -> str:
    """Return the text that stands in slots; a last letter that was cut in two is left out."""
    data = b"".join(word.to_bytes(8, "little") for word in slots)
    return data.rstrip(b"\0").decode(errors="ignore")
