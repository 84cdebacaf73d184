"""Clusters driven step by step by golden scripts: ours and, if available, etcd-io/raft's.

The output for etcd-io/raft's scripts must match exactly, traces included, so our node takes the
same steps in the same order. Each has a shorter counterpart of ours in `interaction`, which runs
the same scenario and must end in the same state.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support import datadriven
from tests.support.raft.interaction import Environment
from tests.support.raft.testdata import OURS, THEIRS, ours, upstream

SCENARIOS = 26
LEFT_OUT = {"async_storage_writes.txt", "async_storage_writes_append_aba_race.txt"}
"""These scripts need AsyncStorageWrites. Our driver syncs each Ready before it takes the next."""


@pytest.mark.parametrize("path", ours() + ours("interaction"))
def test_scenarios(path: Path, rewrite: bool) -> None:
    datadriven.run(path, Environment().handle, rewrite=rewrite)


@pytest.mark.parametrize("path", upstream("interaction"))
def test_scenarios_agree_with_etcd_raft(path: Path) -> None:
    if path.name in LEFT_OUT:
        pytest.skip("the core has no AsyncStorageWrites")
    datadriven.run(path, Environment().handle)


def after(path: Path, *, as_members: bool = False) -> Environment:
    environment = Environment(as_members=as_members)
    for block in datadriven.blocks(path.read_text()):
        if block.command is not None:
            environment.handle(block.command)
    return environment


def settled(environment: Environment) -> Environment:
    """Let the leaders send what a script has left unsent."""
    for _ in range(2):
        environment.handle(datadriven.parse("stabilize"))
        for id_, member in environment.members.items():
            if member.node.is_leader:
                environment.handle(datadriven.parse(f"tick-heartbeat {id_}"))
    environment.handle(datadriven.parse("stabilize"))
    return environment


def state_of(environment: Environment) -> dict[int, dict[str, Any]]:
    found = {}
    for id_, member in environment.members.items():
        status, log = member.node.status(), member.node.raft.log
        found[id_] = {
            "term": status.term,
            "vote": member.node.raft.vote,
            "role": str(status.raft_state),
            "leader": status.lead,
            "marks": (log.applied, log.committed, log.first_index, log.last_index),
            "log": log.entries(log.first_index, log.last_index),
            "on disk": (member.disk.first_index, member.disk.last_index),
            "configuration": str(status.config),
            "progress": {other: str(progress) for other, progress in status.progress.items()},
        }
    return found


@pytest.mark.parametrize("path", ours() + ours("interaction"))
def test_scenarios_end_the_same_in_the_members_mode(path: Path) -> None:
    assert state_of(settled(after(path, as_members=True))) == state_of(settled(after(path)))


@pytest.mark.parametrize("path", ours("interaction"))
def test_our_scenarios_end_as_those_of_etcd_raft(path: Path) -> None:
    theirs = THEIRS / "interaction" / path.name
    if not theirs.exists():
        pytest.skip("TROUPED_RAFT_TESTDATA names no etcd-io/raft scripts")

    state = state_of(after(path))

    assert state == state_of(after(theirs))
    assert any(member["log"] for member in state.values())


def test_there_is_a_scenario_of_ours_for_each_of_etcd_raft() -> None:
    names = {path.name for path in datadriven.scripts(OURS / "interaction")}

    assert len(names) == SCENARIOS
    assert {path.name for path in datadriven.scripts(THEIRS / "interaction")} <= names | LEFT_OUT
