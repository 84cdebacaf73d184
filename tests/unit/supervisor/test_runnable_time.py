"""Whether a process had the time it was given, by what Linux tells of its threads."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from trouped.pytest_trouped.member import freeze_all
from trouped.supervisor.runnable_time import RunnableClock, Thread, threads

BUSY = "while True: pass"
IDLE = "import time; time.sleep(60)"


@contextmanager
def process(program: str, cpu: int | None = None) -> Iterator[int]:
    """A process that ends with the block, on one processor if that is named."""
    started = subprocess.Popen([sys.executable, "-S", "-c", program])
    try:
        if cpu is not None:
            os.sched_setaffinity(started.pid, {cpu})
        yield started.pid
    finally:
        started.kill()
        started.wait()


def own(pid: int, seconds: float) -> tuple[float, float]:
    """Return how much of some seconds a process could have used, and the seconds."""
    began = time.monotonic()
    clock = RunnableClock(pid, began)
    while time.monotonic() < began + seconds:
        time.sleep(0.05)
        clock.update(time.monotonic())
    return clock.seconds, clock.updated_at - began


@pytest.mark.e2e
@pytest.mark.alone
def test_who_sleeps_or_is_stopped_has_all_the_time_there_is() -> None:
    with process(IDLE) as pid:
        time.sleep(0.3)  # it has started
        asleep, passed = own(pid, 0.5)
        freeze_all([pid])
        stopped, after = own(pid, 0.5)
        clock = RunnableClock(pid, 0.0)

        assert asleep > 0.7 * passed
        assert stopped > 0.9 * after
        assert clock.stopped


@pytest.mark.e2e
@pytest.mark.alone
def test_who_shares_a_processor_with_three_others_has_a_quarter() -> None:
    cpu = min(os.sched_getaffinity(0))
    with process(BUSY, cpu), process(BUSY, cpu), process(BUSY, cpu), process(BUSY, cpu) as pid:
        seconds, passed = own(pid, 1.0)

    assert 0.0 < seconds < 0.6 * passed


@pytest.mark.e2e
@pytest.mark.alone
def test_what_it_waits_now_counts_as_well_though_no_figure_has_it_yet() -> None:
    figures = {"1": Thread("R", 1.0, 0.0)}
    clock = RunnableClock(1, 0.0, lambda _: figures)

    assert clock.update(10.0) == 0.0
    figures = {"1": Thread("R", 1.5, 10.0)}
    assert clock.update(10.5) == pytest.approx(0.5)


def test_of_nobody_a_clock_tells_all() -> None:
    assert threads(0) == {}
    assert RunnableClock(0, 1.0).update(3.0) == 2.0
