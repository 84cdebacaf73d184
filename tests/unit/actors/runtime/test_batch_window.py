"""The batching window merges concurrent requests, with bounded waits that back off if useless."""

from __future__ import annotations

import pytest

from trouped.actors.runtime.batch_window import SKIPS_MAX, WAIT_SECONDS_MAX, BatchWindow

TOOK = 1 / 256  # exactly representable, like all times here
WAIT = TOOK / 2


class Loop:
    """A fake event loop that consults the window. `went` lists the batches sent, with times."""

    def __init__(self, spacing: float = 0.0) -> None:
        self.gathering = BatchWindow()
        self.spacing = spacing
        self.now = 10.0
        self.waiting = 0
        self.went: list[int] = []

    def come(self, count: int) -> float:
        """Add `count` requests and end the iteration."""
        self.waiting += count
        pause = self.gathering.pause(self.waiting, self.now, self.spacing)
        if self.waiting and not pause:
            self.went.append(self.waiting)
            self.waiting = 0
        return pause

    def answer(self, count: int) -> None:
        """Answer the batch that was sent, TOOK seconds later."""
        self.now += TOOK
        self.gathering.answered(count)
        assert self.come(0) == 0.0

    def in_vain(self) -> bool:
        """Return whether a client waits for another that was also answered but is absent."""
        self.answer(2)
        pause = self.come(1)
        self.now += pause
        self.come(0)
        assert self.waiting == 0
        return pause > 0


def test_batch_waits_for_as_many_requests_as_were_answered() -> None:
    loop = Loop()
    loop.come(10)
    loop.answer(10)

    assert loop.come(3) == WAIT
    loop.now += WAIT / 4
    assert loop.come(6) == WAIT * 3 / 4
    assert loop.come(1) == 0.0

    assert loop.went == [10, 10]


def test_request_without_earlier_responses_does_not_wait() -> None:
    loop = Loop()

    for _ in range(3):
        assert loop.come(1) == 0.0


def test_single_client_never_waits() -> None:
    loop = Loop(spacing=0.01)

    for _ in range(3):
        loop.answer(1)
        assert loop.come(1) == 0.0


def test_wait_is_half_the_response_time_and_bounded() -> None:
    loop = Loop()
    loop.come(4)
    loop.answer(4)
    assert loop.come(1) == WAIT
    loop.now += WAIT
    loop.come(0)
    assert loop.went == [4, 1]

    slow = Loop()
    slow.come(4)
    slow.now += 1.0
    slow.answer(4)
    assert slow.come(1) == pytest.approx(WAIT_SECONDS_MAX)


def test_next_batch_does_not_wait_for_absent_clients() -> None:
    loop = Loop()
    loop.come(4)
    loop.answer(4)
    loop.now += loop.come(1)
    loop.come(0)

    assert loop.come(1) == 0.0

    assert loop.went == [4, 1, 1]


def test_useless_waits_back_off_exponentially() -> None:
    loop = Loop()
    loop.come(2)

    waited = [loop.in_vain() for _ in range(20 + 2 * SKIPS_MAX)]

    assert [place for place, each in enumerate(waited) if each][:5] == [0, 2, 6, 14, 30]
    assert sum(waited) == 11


def test_successful_waits_reduce_the_backoff() -> None:
    loop = Loop()
    loop.come(2)
    assert loop.in_vain()
    assert not loop.in_vain()
    for _ in range(2):
        loop.answer(2)
        assert loop.come(1) == WAIT
        assert loop.come(1) == 0.0

    assert loop.in_vain()
    assert not loop.in_vain()
    loop.answer(2)
    assert loop.come(1) == WAIT, "one in vain is one piece that does not wait"


def test_batches_always_wait_under_cpu_pressure() -> None:
    loop = Loop(spacing=2 * TOOK)
    loop.come(2)

    assert all(loop.in_vain() for _ in range(20))
