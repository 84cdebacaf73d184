"""Free memory is kept while large buffers are in use, and returned afterwards."""

from __future__ import annotations

import pytest

from trouped.actors.runtime import free_memory


class FakeLibc:
    def __init__(self) -> None:
        self.kept = 0
        self.trims = 0

    def mallopt(self, option: int, value: int) -> None:
        if option == free_memory._M_TRIM_THRESHOLD:
            self.kept = value

    def malloc_trim(self, pad: int) -> None:
        self.trims += 1


def test_memory_is_returned_after_a_period_without_use(monkeypatch: pytest.MonkeyPatch) -> None:
    libc = FakeLibc()
    monkeypatch.setattr(free_memory, "_LIBC", libc)
    memory = free_memory.FreeMemory()
    assert not memory.tick(10.0)

    memory.use()
    assert [memory.tick(now) for now in (11.0, 12.0, 13.0)] == [False, True, False]
    assert (libc.kept, libc.trims) == (free_memory.KEPT_IN_USE_BYTES, 0)
    assert [memory.tick(now) for now in (14.0, 16.0)] == [True, False]

    assert (libc.kept, libc.trims) == (free_memory.KEPT_AT_REST_BYTES, 1)
