"""When a LoopActor flushes. Everything else about the actor is faked."""

import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import uvloop

from trouped.actors.runtime.loop_actor import LoopActor

GUARD_SECONDS = 5.0


class Turns(LoopActor):
    """A LoopActor whose `flush_iteration` returns the delay that `end(which)` gives."""

    def __init__(self, end: Callable[[int], float]) -> None:
        self.loop = uvloop.new_event_loop()
        self._flush_scheduled = False
        self._flush_timer = None
        self.observer: Any = SimpleNamespace(flushed=lambda *_: None)
        self.ended: list[float] = []
        self._end = end

    def flush_iteration(self) -> float:
        self.ended.append(time.monotonic())
        return self._end(len(self.ended))

    def run(self) -> None:
        self.loop.call_later(GUARD_SECONDS, self.loop.stop)
        self.loop.run_forever()
        self.loop.close()


def test_flush_repeats_after_the_requested_delay_without_input() -> None:
    def end(which: int) -> float:
        if which == 2:
            actor.loop.stop()
        return 0.02

    actor = Turns(end)
    actor.schedule_flush()
    actor.run()

    first, second = actor.ended
    assert 0.019 <= second - first < GUARD_SECONDS


def test_flushes_in_between_add_no_timers() -> None:
    def end(which: int) -> float:
        if which == 4:
            actor.loop.call_later(0.2, actor.loop.stop)
        return 0.02 if which <= 3 else 0.0

    actor = Turns(end)
    for after in (0.0, 0.004, 0.008):
        actor.loop.call_later(after, actor.schedule_flush)
    actor.run()

    assert len(actor.ended) == 4


def test_a_shorter_delay_replaces_a_longer_one() -> None:
    def end(which: int) -> float:
        if which == 3:
            actor.loop.stop()
        return 2 * GUARD_SECONDS if which == 1 else 0.001

    actor = Turns(end)
    for after in (0.0, 0.004):
        actor.loop.call_later(after, actor.flush_now)
    actor.run()

    assert len(actor.ended) >= 3


def test_flush_that_requests_no_delay_is_not_repeated() -> None:
    def end(_: int) -> float:
        actor.loop.call_later(0.1, actor.loop.stop)
        return 0.0

    actor = Turns(end)
    actor.schedule_flush()
    actor.run()

    assert len(actor.ended) == 1
