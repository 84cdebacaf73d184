"""Misuse of the core is refused at its exact boundary, with a message that names the cause."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.raft.nodes import a_leader, a_node
from trouped.raft.conf_change import check_invariants, decode, restore
from trouped.raft.config import LEASE_BASED
from trouped.raft.errors import ConfChangeError, ConfigError, InvariantError
from trouped.raft.inflights import Inflights
from trouped.raft.messages import MsgAppResp, MsgHeartbeat
from trouped.raft.progress import Progress
from trouped.raft.raw_node import RawNode
from trouped.raft.state import ConfState, Snapshot, SnapshotMetadata
from trouped.raft.tracker import TrackerConfig


def peer(node: RawNode) -> Progress:
    return node.raft.tracker.progress[2]


def snapshot_without_one(node: RawNode) -> None:
    node.raft.log.compact(1)
    peer(node).match, peer(node).next = 0, 1
    node.replicate(2)


MISUSE: dict[str, Callable[[RawNode], object]] = {
    "1 stepped empty MsgProp": lambda node: node.propose([]),
    "two accepted Ready structs without call to Advance": lambda node: [node.ready(), node.ready()],
    "term 5 would go back to 4": lambda node: node.raft.become_follower(4, 2),
    "invalid transition [leader -> candidate]": lambda node: node.raft.become_candidate(),
    "invalid transition [leader -> pre-candidate]": lambda node: node.raft.become_pre_candidate(),
    "invalid transition [follower -> leader]": lambda _: a_node().raft.become_leader(),
    "message should not be self-addressed when sending MsgHeartbeat": lambda node: node.raft.send(
        MsgHeartbeat(1, 1, 5)
    ),
    "a MsgAppResp must wait for the disk": lambda node: node.raft.send(MsgAppResp(2, 1, 5)),
    "need non-empty snapshot": snapshot_without_one,
    "snapshot 1 replaces committed 1": lambda node: node.raft.log.restore(
        Snapshot(b"", SnapshotMetadata(1, 5))
    ),
    "[3,1] is not within (0,1]": lambda node: node.raft.log.entries(3, 1),
    "tocommit(2) is out of range [lastIndex(1)]. "
    "Was the raft log corrupted, truncated, or lost?": lambda node: node.applied_to(2),
    "match 1 is not below next 1": lambda node: peer(node).become_snapshot(0),
    "sending append in unhandled state StateSnapshot": lambda node: [
        peer(node).become_snapshot(1),
        peer(node).sent_entries(1, 1),
    ],
    "inflight 4 is sent after 5": lambda node: [
        peer(node).inflights.add(n, 0) for n in (2, 3, 5, 4)
    ],
    "cannot add into a Full inflights": lambda node: [
        peer(node).inflights.add(2, 0) for _ in range(257)
    ],
    "progress of [], members voters=(1 2 3)": lambda node: node.raft.tracker.switch(
        node.status().config, {}
    ),
}


@pytest.mark.parametrize("message", MISUSE)
def test_misuse_stops_the_member(message: str) -> None:
    with pytest.raises(InvariantError) as raised:
        MISUSE[message](a_leader())

    assert str(raised.value) == message


@pytest.mark.parametrize(
    ("valid", "change", "message"),
    [
        ({}, {"id": 0}, "cannot use none as id"),
        ({"heartbeat_tick": 1}, {"heartbeat_tick": 0}, "heartbeat tick must be greater than 0"),
        (
            {"election_tick": 3},
            {"election_tick": 2},
            "election tick must be greater than heartbeat tick",
        ),
        (
            {"max_inflight_msgs": 1},
            {"max_inflight_msgs": 0},
            "max inflight messages must be greater than 0",
        ),
        (
            {"max_inflight_bytes": 9, "max_size_per_msg": 9},
            {"max_size_per_msg": 10},
            "max inflight bytes must be >= max message size",
        ),
        (
            {"read_only_option": LEASE_BASED, "check_quorum": True},
            {"check_quorum": False},
            "CheckQuorum must be enabled when ReadOnlyOption is ReadOnlyLeaseBased",
        ),
    ],
)
def test_limits_of_settings(valid: dict[str, Any], change: dict[str, Any], message: str) -> None:
    a_node(**valid)

    with pytest.raises(ConfigError, match=f"^{message}$"):
        a_node(**valid | change)


@pytest.mark.parametrize(
    ("sets", "message"),
    [
        *(({name: {9}}, "no progress for 9") for name in ("voters", "learners", "learners_next")),
        ({"learners_next": {1}}, "1 is in LearnersNext, but not Voters[1]"),
        (
            {"learners_next": {2}, "voters_outgoing": {2}},
            "2 is in LearnersNext, but is already marked as learner",
        ),
        ({"learners": {2}, "voters_outgoing": {2}}, "2 is in Learners and Voters[1]"),
        ({"learners": {2}, "voters": {2}}, "2 is in Learners and Voters[0]"),
        ({"learners": {1}}, "1 is in Learners, but is not marked as learner"),
        ({"auto_leave": True}, "AutoLeave must be false when not joint"),
    ],
)
def test_inconsistent_configurations(sets: dict[str, Any], message: str) -> None:
    progress = {id_: Progress(0, 1, Inflights(1), is_learner=id_ == 2) for id_ in (1, 2)}

    with pytest.raises(InvariantError) as raised:
        check_invariants(TrackerConfig(**sets), progress)

    assert str(raised.value) == message


def test_invalid_stored_data_is_named() -> None:
    with pytest.raises(ConfChangeError, match=r"\(1, 1\).* restores to .*\(1,\)"):
        restore(ConfState((1, 1)))
    with pytest.raises(ValueError, match="entry type 0 is no configuration change"):
        decode(0, b"")
