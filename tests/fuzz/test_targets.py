"""A short run of every fuzz target, with the same inputs each time."""

from __future__ import annotations

from typing import Final

import pytest

from tests.fuzz.harness import TARGETS, execute, random_input

pytestmark = pytest.mark.thorough

INPUTS: Final = {
    "backup": 60,
    "backup_segments": 30,
    "config": 500,
    "grpc_frames": 120,
    "http1": 200,
    "join_protocol": 250,
    "json_requests": 200,
    "lock_streams": 50,
    "peer_frames": 200,
    "raft_messages": 250,
    "scenario_files": 200,
    "state_machine": 20,
    "v2_forms": 25,
    "watch_streams": 50,
    "websocket": 200,
}
"""About one second for each target."""


@pytest.mark.parametrize("target", TARGETS)
def test_seeded_inputs_find_nothing(target: str) -> None:
    for seed in range(INPUTS[target]):
        try:
            execute(target, random_input(seed))
        except BaseException as error:
            error.add_note(f"input: tests.fuzz.harness.random_input({seed})")
            raise
