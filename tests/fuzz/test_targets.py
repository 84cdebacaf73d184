"""A short run of every fuzz target with fixed inputs, and a longer one with fresh ones."""

from typing import Final

import pytest

from tests.fuzz.harness import TARGETS, execute, random_input
from tests.support import effort, seeds

pytestmark = pytest.mark.thorough

INPUTS: Final = {
    "backup": 30,
    "backup_segments": 15,
    "config": 250,
    "grpc_frames": 60,
    "http1": 100,
    "join_protocol": 125,
    "json_requests": 100,
    "lock_streams": 25,
    "peer_frames": 100,
    "raft_messages": 125,
    "scenario_files": 100,
    "state_machine": 10,
    "v2_forms": 12,
    "watch_streams": 25,
    "websocket": 100,
}
"""About one second for each target."""


@pytest.mark.parametrize("target", TARGETS)
def test_seeded_inputs_find_nothing(target: str) -> None:
    try_inputs(target, range(INPUTS[target]))


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS)
def test_fresh_inputs_find_nothing(target: str) -> None:
    try_inputs(target, seeds.fresh(effort.scaled(100 * INPUTS[target])))


def try_inputs(target: str, input_seeds: range) -> None:
    for seed in input_seeds:
        try:
            execute(target, random_input(seed))
        except BaseException as error:
            error.add_note(f"input: tests.fuzz.harness.random_input({seed})")
            raise
