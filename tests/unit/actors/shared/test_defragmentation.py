"""Defragmentation between who asks for it and the applier, on a board."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.actors.boards import make_shm
from tests.support.api.backend import Caller
from trouped.actors.gateway.admin.defrag_calls import FAILED, REASONS, Defragments
from trouped.actors.messages import Vacuum, Vacuuming
from trouped.actors.metrics.histograms import defragmentations
from trouped.actors.shared.compactor_state import CompactorState
from trouped.actors.shared.defragmentation import (
    PIECE_SLICES,
    PIECE_WAITS_MAX,
    STANDING_SECONDS_MAX,
    Defragmentation,
)
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.kv.errors import Code

PAUSE = 0.01


class Stage:
    """Two gateways and a compactor; the clock is a number, the applier whoever runs the test."""

    def __init__(self, folder: Path) -> None:
        self.shm = make_shm(folder)
        self.ordered: list[bool] = []
        self.now = 100.0
        self.gateways = [self.gateway(f"gateway-{number}") for number in range(2)]
        self.begin_compactor()

    def gateway(self, name: str) -> Defragments:
        return Defragments(self.shm, GatewayStateWriter(self.shm, name))

    def begin_compactor(self) -> None:
        log: Any = self
        self.job = Defragmentation(self.shm, self._take, log, PAUSE)

    def _take(self, order: Vacuum) -> bool:
        self.ordered.append(order.shorten)
        return True

    def info(self, msg: str, **fields: Any) -> None: ...

    warning = info

    def ask(self, gateway: int = 0) -> Caller:
        caller: Any = Caller()
        self.gateways[gateway].begin(caller)
        return caller  # type: ignore[no-any-return]

    def turn(self, *, prunes: bool = False) -> None:
        self.now += 1.0
        self.job.look(self.now, prunes=prunes)

    def answer(self, *outcomes: Vacuuming) -> None:
        """Have the compactor order slices, which end so; then the gateways look at the board."""
        for outcome in outcomes:
            self.turn()
            self.job.vacuumed(outcome, self.now)
        for gateway in self.gateways:
            gateway.look()

    def inflight(self) -> int:
        return self.shm.get("compactor", CompactorState.defrag_inflight.cell)


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


def test_nothing_is_ordered_unasked(stage: Stage) -> None:
    stage.turn()

    assert stage.ordered == []


def test_pages_are_moved_then_the_file_is_shortened_then_the_caller_is_answered(
    stage: Stage,
) -> None:
    caller = stage.ask()
    stage.answer(Vacuuming.GOES_ON, Vacuuming.DONE, Vacuuming.WAITS)
    early, inflight = list(caller.outcomes), stage.inflight()

    stage.answer(Vacuuming.DONE)
    stage.turn()

    assert (early, inflight) == ([], 1)
    assert caller.outcomes == [b""]
    assert stage.ordered == [False, False, True, True]
    assert stage.inflight() == 0
    assert defragmentations(stage.shm).read()[0][-1][1] == 1


def test_the_file_is_shortened_now_and_then(stage: Stage) -> None:
    caller = stage.ask()
    moving = [Vacuuming.GOES_ON] * PIECE_SLICES

    stage.answer(*moving, Vacuuming.WAITS, Vacuuming.DONE, *moving)
    stage.answer(*[Vacuuming.WAITS] * PIECE_WAITS_MAX, Vacuuming.GOES_ON, Vacuuming.DONE)
    early = list(caller.outcomes)
    stage.answer(Vacuuming.DONE)

    moved = [False] * PIECE_SLICES
    shortened = [True] * PIECE_WAITS_MAX
    assert stage.ordered == [*moved, True, True, *moved, *shortened, False, False, True]
    assert (early, caller.outcomes) == ([], [b""])


def test_all_who_ask_meanwhile_share_a_run(stage: Stage) -> None:
    callers = [stage.ask(0), stage.ask(1)]
    stage.answer(Vacuuming.GOES_ON)
    callers.append(stage.ask(1))

    stage.answer(Vacuuming.DONE, Vacuuming.DONE)
    stage.turn()

    assert [caller.outcomes for caller in callers] == [[b""]] * 3
    assert len(stage.ordered) == 3
    stage.ask()
    stage.turn()
    assert len(stage.ordered) == 4


def test_a_run_goes_on_when_its_caller_has_gone(stage: Stage) -> None:
    caller = stage.ask()
    stage.answer(Vacuuming.GOES_ON)
    caller.closed = True

    stage.answer(Vacuuming.DONE, Vacuuming.DONE)

    assert caller.outcomes == []
    assert len(stage.gateways[0]) == 0
    assert CompactorState(stage.shm).defrags_ended == 1


def test_a_new_compactor_begins_again_what_is_still_asked_for(stage: Stage) -> None:
    caller = stage.ask()
    stage.answer(Vacuuming.DONE)

    stage.begin_compactor()
    idle = stage.inflight()
    stage.answer(Vacuuming.DONE, Vacuuming.DONE)

    assert idle == 0
    assert stage.ordered == [False, False, True]
    assert caller.outcomes == [b""]


def test_a_slice_lost_with_an_applier_is_ordered_again(stage: Stage) -> None:
    stage.ask()
    stage.turn()
    stage.turn()
    before = len(stage.ordered)

    stage.job.lost()
    stage.turn()

    assert (before, len(stage.ordered)) == (1, 2)


def test_history_is_pruned_first(stage: Stage) -> None:
    stage.ask()
    stage.turn(prunes=True)
    before = list(stage.ordered)

    stage.turn()

    assert (before, stage.ordered) == ([], [False])


@pytest.mark.parametrize("outcome", [Vacuuming.NO_SPACE, Vacuuming.DISK_FAILED])
def test_a_disk_that_fails_is_told(stage: Stage, outcome: Vacuuming) -> None:
    caller = stage.ask()

    stage.answer(outcome)

    assert caller.outcomes == [(Code.UNKNOWN, FAILED + REASONS[outcome])]
    assert stage.inflight() == 0


def test_a_log_that_is_never_copied_is_told_in_the_end(stage: Stage) -> None:
    caller = stage.ask()
    stage.answer(Vacuuming.DONE, Vacuuming.WAITS)
    early = list(caller.outcomes)

    stage.now += STANDING_SECONDS_MAX
    stage.answer(Vacuuming.WAITS)

    assert early == []
    assert caller.outcomes == [(Code.UNKNOWN, FAILED + REASONS[Vacuuming.WAITS])]


def test_every_gateway_sees_that_sizes_have_changed(stage: Stage) -> None:
    stage.ask(0)
    before = [gateway.have_ended() for gateway in stage.gateways]

    stage.answer(Vacuuming.DONE, Vacuuming.DONE)

    assert before == [False, False]
    assert [gateway.have_ended() for gateway in stage.gateways] == [True, True]
    assert [gateway.have_ended() for gateway in stage.gateways] == [False, False]
