"""What clients are told of a defragmentation."""

from __future__ import annotations

from pathlib import Path

from tests.support.actors.boards import make_board
from trouped.actors.gateway.admin.defrag_calls import RestsOnDefrag
from trouped.actors.shared.compactor_state import CompactorState
from trouped.transport.local.log import Logger


def test_watchers_of_health_hear_of_a_run_once(tmp_path: Path) -> None:
    board = make_board(tmp_path)
    told: list[bool] = []
    rests = RestsOnDefrag(board, Logger(2, "gateway-0"), lambda: told.append(rests.active))

    for running in (0, 1, 1, 0, 0):
        board.set("compactor", CompactorState.defrag_inflight.cell, running)
        rests.look()

    assert told == [True, False]
