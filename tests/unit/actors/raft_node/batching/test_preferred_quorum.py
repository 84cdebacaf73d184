"""Which followers a leader prefers for its quorum, and which are spare."""

from __future__ import annotations

from trouped.actors.raft_node.batching.preferred_quorum import PreferredQuorum
from trouped.raft.config import Config
from trouped.raft.raw_node import RawNode
from trouped.raft.state import ConfState, HardState, Snapshot, SnapshotMetadata
from trouped.raft.storage import MemoryStorage


def quorum_of(*voters: int, outgoing: tuple[int, ...] = ()) -> PreferredQuorum:
    """Return the view of member 1."""
    storage = MemoryStorage()
    conf_state = ConfState(voters, (), outgoing)
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(5, 1, conf_state)))
    storage.set_hard_state(HardState(1, 0, 5))
    return PreferredQuorum(
        RawNode(Config(id=1, election_tick=10, heartbeat_tick=1, storage=storage, rng=lambda _: 0)),
        1,
    )


def spare(quorum: PreferredQuorum, *members: int) -> list[int]:
    return [member for member in members if quorum.is_spare(member)]


def test_of_three_members_one_is_spare_and_of_five_two() -> None:
    assert spare(quorum_of(1, 2, 3), 2, 3) == [3]
    assert spare(quorum_of(1, 2, 3, 4, 5), 2, 3, 4, 5) == [4, 5]


def test_of_two_or_four_as_many_are_asked_as_a_majority_needs() -> None:
    assert spare(quorum_of(1, 2), 2) == []
    assert spare(quorum_of(1, 2, 3, 4), 2, 3, 4) == [4]


def test_a_spare_member_that_was_needed_becomes_preferred() -> None:
    quorum = quorum_of(1, 2, 3)
    assert spare(quorum, 2, 3) == [3]

    quorum.missed(3)

    assert spare(quorum, 2, 3) == [2]


def test_no_member_is_spare_in_a_joint_configuration() -> None:
    assert spare(quorum_of(1, 2, 3, outgoing=(1, 2, 4)), 2, 3, 4) == []


def test_a_leader_that_is_no_voter_needs_one_more() -> None:
    assert spare(quorum_of(2, 3, 4), 2, 3, 4) == [4]
