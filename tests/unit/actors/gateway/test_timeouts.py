"""The error for a timed-out request depends on the leader and the links in shared memory."""

from pathlib import Path

import pytest

from tests.support.actors.shm import make_shm, set_peer
from trouped.actors.gateway.timeouts import Timeouts
from trouped.actors.metrics.layout import PeerMetric
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.slots import Slot, cell_of
from trouped.actors.shared.transport_state import PeerStatus, TransportStateWriter
from trouped.environment import env
from trouped.kv.errors import (
    LEADER_CHANGED,
    TIMEOUT,
    TIMEOUT_DUE_TO_CONNECTION_LOST,
    TIMEOUT_DUE_TO_LEADER_FAIL,
)

OWN, OTHER, THIRD, LEARNER = 7, 8, 9, 10
ELECTION = 1.0


class Member:
    """A member of three, whose links have been up since the beginning of time."""

    def __init__(self, directory: Path) -> None:
        self.shm = make_shm(directory)
        self._raft(RaftState.member_id, OWN)
        self.leads(OTHER)
        self.link(0, OTHER, 0.1)
        self.link(1, THIRD, 0.1)
        self.status = SharedMemberStatus(self.shm, -1)
        self.timeouts = Timeouts(self.status, ELECTION)

    def _raft(self, field: Slot | int, value: int) -> None:
        self.shm.set("raft-node", cell_of(field), value)

    def leads(self, member: int) -> None:
        self._raft(RaftState.leader, member)

    def link(self, slot: int, member: int, since: float) -> None:
        """Set when a link came up. A `since` of 0 means that it is down."""
        since_ns = int(since * 1e9)
        set_peer(self.shm, slot, {PeerMetric.ID: member, PeerMetric.ACTIVE_SINCE_NS: since_ns})


@pytest.fixture
def member(tmp_path: Path) -> Member:
    return Member(tmp_path)


def test_with_a_leader_and_its_link_all_the_time_it_is_a_plain_time_out(member: Member) -> None:
    assert member.timeouts.of_proposal(100.0) == TIMEOUT
    assert member.timeouts.of_read(100.0) == TIMEOUT


def test_a_leader_elected_during_the_request_means_leader_failure(member: Member) -> None:
    member.leads(0)
    member.timeouts.check_leader(101.0)
    member.leads(THIRD)
    member.timeouts.check_leader(102.0)
    member.timeouts.check_leader(102.5)

    assert member.timeouts.of_proposal(101.0) == TIMEOUT_DUE_TO_LEADER_FAIL
    assert member.timeouts.of_read(101.0) == LEADER_CHANGED


def test_an_election_long_after_or_before_the_request_is_not_to_blame(member: Member) -> None:
    member.leads(THIRD)
    member.timeouts.check_leader(102.0)

    assert member.timeouts.of_proposal(99.9) == TIMEOUT  # more than two election timeouts before
    assert member.timeouts.of_proposal(102.1) == TIMEOUT
    assert member.timeouts.of_read(102.1) == TIMEOUT


def test_a_follower_that_lost_the_link_to_its_leader_reports_connection_lost(
    member: Member,
) -> None:
    member.link(0, OTHER, 101.0)
    come_back = member.timeouts.of_proposal(100.0)
    member.link(0, OTHER, 0.0)
    gone = member.timeouts.of_proposal(100.0)
    member.link(0, OTHER, 0.1)
    member.link(1, THIRD, 0.0)
    other_link_down = member.timeouts.of_proposal(100.0)

    assert come_back == gone == TIMEOUT_DUE_TO_CONNECTION_LOST
    assert other_link_down == TIMEOUT


def test_a_leader_without_links_to_a_quorum_reports_connection_lost(member: Member) -> None:
    member.leads(OWN)
    member.timeouts.check_leader(1.0)

    member.link(0, OTHER, 0.0)
    one_left = member.timeouts.of_proposal(100.0)
    member.link(1, THIRD, 0.0)
    none_left = member.timeouts.of_proposal(100.0)

    assert one_left == TIMEOUT
    assert none_left == TIMEOUT_DUE_TO_CONNECTION_LOST


def test_absent_replicas_are_no_lost_connection(member: Member) -> None:
    member.leads(OWN)
    member.timeouts.check_leader(1.0)
    member.status.learners = (10, 11, 12)
    for slot, replica in enumerate(member.status.learners, 2):
        member.link(slot, replica, 0.0)

    assert member.timeouts.of_proposal(100.0) == TIMEOUT


def test_without_a_leader_it_is_a_plain_time_out(member: Member) -> None:
    member.leads(0)
    member.timeouts.check_leader(1.0)
    member.link(0, OTHER, 0.0)

    assert member.timeouts.of_proposal(100.0) == TIMEOUT


def test_streams_end_after_three_election_timeouts_without_a_leader(member: Member) -> None:
    member.timeouts.check_leader(9.0)  # before a rest, which must not count
    member.leads(0)
    member.timeouts.check_leader(10.0)
    member.timeouts.check_leader(12.9)
    early = member.timeouts.is_leaderless(12.9)

    late = member.timeouts.is_leaderless(13.0)
    member.leads(THIRD)
    member.timeouts.check_leader(13.1)

    assert (early, late) == (False, True)
    assert not member.timeouts.is_leaderless(13.1)


@pytest.mark.parametrize(
    ("leader", "seconds", "applied", "is_cut_off"),
    [
        pytest.param(OWN, 1.0, {OTHER: 21, THIRD: 20}, True, id="replaced"),
        pytest.param(OWN, 0.9, {OTHER: 21, THIRD: 21}, False, id="lease has just expired"),
        pytest.param(OWN, 9.0, {OTHER: 20, THIRD: None}, False, id="slow disks"),
        pytest.param(OWN, 1.0, {OTHER: None, THIRD: None, LEARNER: 20}, True, id="partitioned"),
        pytest.param(OWN, 9.0, {LEARNER: None}, False, id="only voter"),
        pytest.param(0, 3.0, {OTHER: None, THIRD: None}, True, id="stepped down"),
        pytest.param(0, 2.9, {OTHER: None, THIRD: None}, False, id="just stepped down"),
        pytest.param(0, 9.0, {OTHER: 20, THIRD: 20}, False, id="slow election"),
        pytest.param(OTHER, 9.0, {OTHER: 21, THIRD: 21}, False, id="follower"),
    ],
)
def test_a_member_is_cut_off_only_if_another_may_lead(
    tmp_path, monkeypatch, leader, seconds, applied, is_cut_off
):
    """`seconds` have passed since the last leader lease or leader. None is a silent peer."""
    member, now = Member(tmp_path), 100.0 + seconds
    member.timeouts.check_leader(100.0)
    member.leads(leader)
    member._raft(RaftState.lease_deadline_ns, 100 * 10**9)
    member._raft(RaftState.committed_index, 19)
    member._raft(RaftState.early_index, 20)
    member.status.members, member.status.learners = (OWN, *applied), (LEARNER,)
    TransportStateWriter(member.shm).set_peers(
        [PeerStatus(peer, bool(index), applied_index=index or 0) for peer, index in applied.items()]
    )
    monkeypatch.setattr(env, "boottime_ns", lambda: int(now * 1e9))

    assert member.timeouts.is_cut_off(now) == is_cut_off
