"""The flight recorder: a ring buffer in shared memory of each actor's last 256 messages.

Records are binary, have a fixed size and contain no payload. Only the actor's own thread writes
them. Any process may read them while the actor is busy, stuck or dead, even after SIGKILL.

A received message is recorded when its handler starts, with `work_ns` 0, and `work_ns` is filled in
when the handler returns. An unfinished record therefore shows what a dead actor was handling. The
actor's own Flush (end of batch) and Tick (timer) messages are recorded only after they have been
handled, and only if they were slow or ended a batch that had messages.

A reader may see a record while it is being written. The reader skips any record whose `number` is
not among the latest 256 (RECORDS). A torn record is still possible, but harmless.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

from trouped.base.records import frozen
from trouped.transport.shm.table import RECORD_BYTES, RECORDS, SharedTable

_RECORD: Final = struct.Struct("<QQQQQQIIHBBHH")
_WORK_SLOT: Final = 3
_U32: Final = (1 << 32) - 1
_U16: Final = (1 << 16) - 1
assert _RECORD.size == RECORD_BYTES


class Kind(IntEnum):
    """The kind of event that a record describes."""

    IN = 1
    OUT = 2
    LOCAL = 3
    """A message that the actor's own mailbox generated: Flush (end of batch) or Tick (timer)."""
    DROPPED = 4
    """A message that was not sent, because the queue to the receiver was full."""


@frozen
class Record:
    """One entry of an actor's ring buffer of recent messages (its flight recorder).

    Times are CLOCK_MONOTONIC in nanoseconds. `peer` identifies the actor at the other end by its
    position in shared memory, and `size` is the payload size in bytes. `correlation` links related
    messages (see actors.runtime.instrumentation). `wait_ns` is 0 except for received messages.
    `operations` is a bit mask of the operations (kv.operations) in a sent message or a finished
    batch (Flush), or is 0 if unknown. `incarnation` holds the lowest 16 bits of the number that
    distinguishes the actor's restarts.
    """

    number: int
    time_ns: int
    wait_ns: int
    work_ns: int
    sequence: int
    correlation: int
    items: int
    size: int
    tag: int
    peer: int
    kind: int
    incarnation: int
    operations: int = 0


class Recorder:
    """Writes one actor's flight recorder. Callers skip recording while `enabled` is false."""

    __slots__ = ("_base", "_count", "_count_slot", "_incarnation", "_map", "_shm_slots", "enabled")

    def __init__(self, shm: SharedTable, name: str, incarnation: int) -> None:
        self._map = shm.buffer
        self._shm_slots = shm.slots
        self._count_slot = shm.recorder(name)
        self._base = 8 * (self._count_slot + 1)
        self._count = self._shm_slots[self._count_slot]
        self._incarnation = incarnation & _U16
        self.enabled = True

    def note(
        self,
        kind: int,
        tag: int,
        peer: int,
        sequence: int,
        items: int,
        size: int,
        correlation: int,
        time_ns: int,
        wait_ns: int = 0,
        work_ns: int = 0,
        operations: int = 0,
    ) -> int:
        """Write one record, and return the shared-memory index of its `work_ns` field.

        The caller stores the handling time at that index once the message has been handled.
        """
        count = self._count
        self._count = count + 1
        offset = self._base + (count & (RECORDS - 1)) * RECORD_BYTES
        _RECORD.pack_into(
            self._map,
            offset,
            count + 1,
            time_ns,
            wait_ns,
            work_ns,
            sequence,
            correlation,
            items & _U32,
            size & _U32,
            tag,
            peer,
            kind,
            self._incarnation,
            operations,
        )
        self._shm_slots[self._count_slot] = count + 1
        return (offset >> 3) + _WORK_SLOT


def records(shm: SharedTable, name: str, since_ns: int = 0) -> list[Record]:
    """Return an actor's records, oldest first, including those of earlier incarnations.

    Records of work that had ended before `since_ns` are omitted.
    """
    first = shm.recorder(name)
    raw = bytes(shm.buffer[8 * first : 8 * (first + 1) + RECORDS * RECORD_BYTES])
    count = int.from_bytes(raw[:8], "little")
    oldest = max(1, count - RECORDS + 1)
    kept = [
        one
        for one in _RECORD.iter_unpack(raw[8:])
        if one[1] + one[_WORK_SLOT] >= since_ns and oldest <= one[0] <= count + 1
    ]
    return [Record(*fields) for fields in sorted(kept)]


def newest_number(shm: SharedTable, name: str) -> int:
    """Return the number of an actor's newest record, or 0 if it has none."""
    return shm.slots[shm.recorder(name)]


def oldest_ns(shm: SharedTable, name: str) -> int:
    """Return the time of an actor's oldest record, or 0 if none has been overwritten yet."""
    first = shm.recorder(name)
    count = shm.slots[first]
    offset = 8 * (first + 1) + count % RECORDS * RECORD_BYTES
    return int(_RECORD.unpack_from(shm.buffer, offset)[1]) if count > RECORDS else 0


def fields_since(shm: SharedTable, name: str, number: int) -> list[tuple[int, ...]]:
    """Return the fields of the records after `number`, oldest first; at most RECORDS."""
    first = shm.recorder(name)
    raw = bytes(shm.buffer[8 * (first + 1) : 8 * (first + 1) + RECORDS * RECORD_BYTES])
    return sorted(fields for fields in _RECORD.iter_unpack(raw) if fields[0] > number)
