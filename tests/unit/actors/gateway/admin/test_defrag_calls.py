"""What clients are told of a defragmentation."""

from __future__ import annotations

from pathlib import Path

from tests.support.actors.boards import make_shm
from trouped.actors.gateway.admin.defrag_calls import DefragHealth
from trouped.actors.shared.compactor_state import CompactorState
from trouped.transport.local.log import Logger


def test_watchers_of_health_hear_of_a_run_once(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    told: list[bool] = []
    rests = DefragHealth(shm, Logger(2, "gateway-0"), lambda: told.append(rests.active))

    for running in (0, 1, 1, 0, 0):
        shm.set("compactor", CompactorState.defrag_inflight.cell, running)
        rests.poll()

    assert told == [True, False]
