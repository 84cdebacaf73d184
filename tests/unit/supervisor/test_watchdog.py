"""Stuck or busy: judged by the board alone, at given times."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from trouped.supervisor.runnable_time import Thread
from trouped.supervisor.spec import ChildSpec
from trouped.supervisor.watchdog import NANOSECONDS, Stuck, StuckDetector
from trouped.transport.shm.table import Cell, SharedTable, State

TAG = 6
SPEC = ChildSpec(
    name="applier",
    module="toy",
    exit_code=82,
    reason="a toy",
    stuck_after=5.0,
    start_within=60.0,
    allowances={TAG: 15.0},
)
Look = Callable[[float], Stuck | None]


@pytest.fixture
def shm(tmp_path: Path) -> SharedTable:
    """A board with one child that runs."""
    made = SharedTable(tmp_path / "board", create=["root", "applier"])
    made.set("applier", Cell.STATE, State.RUNNING)
    return made


@pytest.fixture
def look(shm: SharedTable) -> Look:
    """Look at the child four times a second up to a moment; return the last verdict."""
    detector = StuckDetector(shm)
    detector.started("applier", 100.0)
    at = [100.0]

    def until(moment: float) -> Stuck | None:
        verdict = None
        while at[0] <= moment:
            detector.begin_round(at[0])
            verdict = detector.check(SPEC, at[0])
            at[0] += 0.25
        return verdict

    return until


def test_a_child_whose_loop_turns_is_never_stuck(shm: SharedTable, look: Look) -> None:
    for second in range(101, 120):
        shm.slots[shm.block("applier") + Cell.LOOPS] += 1
        assert look(second) is None


def test_a_child_without_a_turn_is_stuck_after_its_time(look: Look) -> None:
    assert look(105.0) is None
    assert look(105.25) == Stuck(5.25, 0)


def test_one_more_turn_gives_it_its_time_again(shm: SharedTable, look: Look) -> None:
    look(104.0)
    shm.slots[shm.block("applier") + Cell.LOOPS] += 1

    assert look(109.0) is None
    assert look(109.75) is not None


def test_a_message_has_the_time_its_type_is_allowed(shm: SharedTable, look: Look) -> None:
    shm.set("applier", Cell.SINCE_NS, 101 * NANOSECONDS)
    shm.set("applier", Cell.TAG, TAG)

    assert look(116.0) is None
    assert look(116.25) == Stuck(15.25, TAG)


def test_a_message_that_is_not_in_the_table_has_the_childs_time(
    shm: SharedTable, look: Look
) -> None:
    shm.set("applier", Cell.SINCE_NS, 101 * NANOSECONDS)
    shm.set("applier", Cell.TAG, TAG + 1)

    assert look(106.0) is None
    assert look(106.25) == Stuck(5.25, TAG + 1)


def test_a_child_that_is_still_starting_has_longer(shm: SharedTable, look: Look) -> None:
    shm.set("applier", Cell.STATE, State.STARTING)

    assert look(160.0) is None
    assert look(160.25) is not None


class Processes:
    """What Linux would tell of the child: a thread that gets `share` of a processor, or sleeps."""

    def __init__(self) -> None:
        self.state, self.share = "S", 0.0
        self._ran = self._waited = 0.0

    def __call__(self, pid: int) -> dict[str, Thread]:
        return {"1": Thread(self.state, self._ran, self._waited)}

    def pass_time(self, seconds: float) -> None:
        if self.state == "R":
            self._ran += seconds * self.share
            self._waited += seconds * (1 - self.share)


def watched(shm: SharedTable, until: float, **given: object) -> float | None:
    """Look ten times a second at a child that shows nothing; return when it was found stuck."""
    child = Processes()
    child.__dict__.update(given)
    detector = StuckDetector(shm, child)
    detector.started("applier", 0.0)
    for moment in range(round(until * 10)):
        detector.begin_round(moment / 10)
        if detector.check(SPEC, moment / 10) is not None:
            return moment / 10
        child.pass_time(0.1)
    return None


def test_a_child_that_waits_for_a_processor_has_its_time_all_the_same(shm: SharedTable) -> None:
    blocked = watched(shm, 60.0)
    busy = watched(shm, 60.0, state="R", share=1.0)
    slowed = watched(shm, 60.0, state="R", share=0.1)
    starved = watched(shm, 600.0, state="R", share=0.0)

    assert blocked == busy == pytest.approx(5.0, abs=0.2)
    assert slowed == pytest.approx(1.25 + (5.0 - 1.25) * 10, abs=0.5)
    assert starved is None


def test_a_stopped_process_is_found_after_the_childs_time_whatever_it_was_doing(
    shm: SharedTable,
) -> None:
    shm.set("applier", Cell.SINCE_NS, NANOSECONDS // 10)
    shm.set("applier", Cell.TAG, TAG)

    assert watched(shm, 60.0, state="T") == pytest.approx(5.0, abs=0.3)
    assert watched(shm, 60.0, state="S") == pytest.approx(15.0, abs=0.3)


def test_when_root_itself_stood_still_everybodys_time_starts_again(shm: SharedTable) -> None:
    detector = StuckDetector(shm)
    detector.started("applier", 100.0)
    detector.begin_round(100.0)
    detector.check(SPEC, 100.0)

    detector.begin_round(500.0)  # the machine slept

    assert detector.check(SPEC, 500.0) is None
