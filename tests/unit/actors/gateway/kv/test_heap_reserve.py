"""Free memory is kept while large responses are being sent, and returned afterwards."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from trouped.actors.gateway.kv import heap_reserve
from trouped.actors.gateway.kv.heap_reserve import KEPT_BYTES_MAX, LARGE_BYTES, HeapReserve
from trouped.storage.read.piece_cache import PieceCache


class FakeLibc:
    def __init__(self) -> None:
        self.kept = 0
        self.trims = 0

    def mallopt(self, option: int, value: int) -> None:
        if option == heap_reserve._M_TRIM_THRESHOLD:
            self.kept = value

    def malloc_trim(self, pad: int) -> None:
        self.trims += 1


def test_memory_is_returned_after_a_period_without_large_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    libc = FakeLibc()
    monkeypatch.setattr(heap_reserve, "_LIBC", libc)
    timers: list[Callable[[], None]] = []
    reserve = HeapReserve(lambda seconds, callback: timers.append(callback), PieceCache())

    reserve.responded(LARGE_BYTES - 1)
    assert not timers
    reserve.responded(LARGE_BYTES)
    reserve.responded(LARGE_BYTES)
    timers.pop()()
    assert (libc.kept, libc.trims) == (KEPT_BYTES_MAX, 0)
    timers.pop()()

    assert (libc.kept, libc.trims) == (heap_reserve.KEPT_AT_REST_BYTES, 1)
    assert not timers
