"""The lessor's clocks in a mapped file of the run directory: what outlives its process.

A lessor that starts again on the same leader goes on with these clocks; what was
renewed is not stored anywhere else. They are good for one term only: another leader has promised
other things meanwhile, so a promotion in another term begins anew.

Layout, in 8-byte words: MAGIC, term, when a lessor was last at work, reserved; then for each slot
lease id, granted index, expiry (0: the slot is free). Times are CLOCK_BOOTTIME in ns. The expiry is
written last when a slot is taken and first when it is freed, so no half of a slot is believed.

That order protects against a kill between two stores; it needs no memory fence, because a successor
reads the file only after the writer has exited. Gateways read it while it changes, but only to sort
the list of leases, where a torn slot is harmless.
"""

from __future__ import annotations

import mmap
import os
from pathlib import Path
from typing import Final

from trouped.kv.lease import Clock

MAGIC: Final = 0x6C65617365733031  # "leases01"
HEADER_SLOTS: Final = 4
SLOT_WORDS: Final = 3
FIRST_SLOTS: Final = 1024


class ClockFile:
    """Implements kv.lease.Keeper."""

    def __init__(self, path: Path) -> None:
        """Open the file, or make it."""
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._free: list[int] = []
        self._slots = 0
        size = os.fstat(self._descriptor).st_size
        slots = (size // 8 - HEADER_SLOTS) // SLOT_WORDS
        self._map: mmap.mmap | None = None
        self._shm_slots: memoryview[int]
        self._resize(max(slots, FIRST_SLOTS))
        if self._shm_slots[0] != MAGIC:
            self._shm_slots[1] = 0
            self._shm_slots[0] = MAGIC

    def _resize(self, slots: int) -> None:
        """Raises OSError where there is no room: a store into a hole there would be a SIGBUS."""
        size = 8 * (HEADER_SLOTS + slots * SLOT_WORDS)
        os.posix_fallocate(self._descriptor, 0, size)
        if self._map is not None:
            self._shm_slots.release()
            self._map.close()
        self._map = mmap.mmap(self._descriptor, size)
        self._shm_slots = memoryview(self._map).cast("q")
        self._slots = slots

    def close(self) -> None:
        """Let go of the file; it stays."""
        self._shm_slots.release()
        if self._map is not None:
            self._map.close()
        os.close(self._descriptor)

    def load(self, term: int) -> tuple[dict[tuple[int, int], int], int]:
        """Return expiries by (lease id, granted index) of a term, and when they were last kept.

        Nothing, and 0, if the file is of another term.
        """
        words = self._shm_slots
        if words[1] != term:
            return {}, 0
        return _expiries(words), words[2]

    def begin(self, term: int) -> None:
        """Forget everything: a lessor is promoted in `term`."""
        self._shm_slots[1] = 0
        # No shorter than it was when it was made: on a full disk somebody else would take the room.
        os.ftruncate(self._descriptor, 8 * (HEADER_SLOTS + FIRST_SLOTS * SLOT_WORDS))
        self._resize(FIRST_SLOTS)
        self._shm_slots[HEADER_SLOTS:] = memoryview(bytes(8 * FIRST_SLOTS * SLOT_WORDS)).cast("q")
        self._free = list(range(FIRST_SLOTS - 1, -1, -1))
        self._shm_slots[1] = term

    def at_work(self, now: int) -> None:
        """Say that a lessor is alive."""
        self._shm_slots[2] = now

    def keep(self, clock: Clock) -> None:
        """See Keeper."""
        words = self._shm_slots
        if clock.slot >= 0:
            words[HEADER_SLOTS + clock.slot * SLOT_WORDS + 2] = clock.expiry
            return
        if not self._free:
            slots = self._slots
            try:
                self._resize(2 * slots)
            except OSError:  # not kept: the next lessor gives such a lease its whole time
                return
            self._free = list(range(2 * slots - 1, slots - 1, -1))
            words = self._shm_slots
        clock.slot = self._free.pop()
        place = HEADER_SLOTS + clock.slot * SLOT_WORDS
        words[place] = clock.id
        words[place + 1] = clock.granted_index
        words[place + 2] = clock.expiry

    def drop(self, clock: Clock) -> None:
        """See Keeper."""
        if clock.slot >= 0:
            self._shm_slots[HEADER_SLOTS + clock.slot * SLOT_WORDS + 2] = 0
            self._free.append(clock.slot)
            clock.slot = -1


def read_expiries(path: Path, term: int) -> dict[int, int]:
    """Return when leases expire, by id, as the lessor of a term keeps it; empty without one."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return {}
    words = memoryview(data[: len(data) // 8 * 8]).cast("q")
    if len(words) < HEADER_SLOTS or (words[0], words[1]) != (MAGIC, term):
        return {}
    return {lease_id: expiry for (lease_id, _), expiry in _expiries(words).items()}


def _expiries(words: memoryview[int]) -> dict[tuple[int, int], int]:
    found: dict[tuple[int, int], int] = {}
    for place in range(HEADER_SLOTS, len(words) - SLOT_WORDS + 1, SLOT_WORDS):
        if words[place + 2]:
            found[words[place], words[place + 1]] = words[place + 2]
    return found
