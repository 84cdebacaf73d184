"""Free memory is kept while large responses are being sent, and returned afterwards."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from trouped.actors.gateway.kv.heap_reserve import KEPT_BYTES_MAX, LARGE_BYTES, HeapReserve
from trouped.actors.runtime import free_memory
from trouped.storage.read.piece_cache import PieceCache


class FakeLibc:
    def __init__(self) -> None:
        self.kept = 0
        self.trims = 0

    def mallopt(self, option: int, value: int) -> None:
        if option == free_memory._M_TRIM_THRESHOLD:
            self.kept = value

    def malloc_trim(self, pad: int) -> None:
        self.trims += 1


def test_memory_is_returned_after_a_period_without_large_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    libc = FakeLibc()
    monkeypatch.setattr(free_memory, "_LIBC", libc)
    timers: list[Callable[[], None]] = []
    reserve = HeapReserve(lambda seconds, callback: timers.append(callback), PieceCache())

    reserve.responded(LARGE_BYTES - 1)
    assert not timers
    reserve.responded(LARGE_BYTES)
    reserve.responded(LARGE_BYTES)
    timers.pop()()
    assert (libc.kept, libc.trims) == (KEPT_BYTES_MAX, 0)
    timers.pop()()

    assert (libc.kept, libc.trims) == (free_memory.KEPT_AT_REST_BYTES, 1)
    assert not timers


def test_a_snapshot_transfer_keeps_memory_until_its_messages_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    libc = FakeLibc()
    monkeypatch.setattr(free_memory, "_LIBC", libc)
    memory = free_memory.TransferMemory()
    memory.use()
    memory.tick(10.0)
    memory.tick(11.0)
    during = libc.kept
    memory.tick(13.0)

    assert (during, libc.kept) == (free_memory.TRANSFER_BYTES, free_memory.KEPT_AT_REST_BYTES)
