"""Which membership changes a member proposes for a joiner."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.policy.joining import CLUSTER_ID, DEAD, HEALTHY, member, state, steps
from trouped.base.records import replaced
from trouped.kv.cluster import Member, MemberChange, Past
from trouped.policy.join.protocol import JoinRequest, Step
from trouped.policy.join.steps import LocalState, Peer

WIPED = JoinRequest(99, "m3", ("u3",), 0.0, None, CLUSTER_ID)
REMOVAL = replaced(WIPED, consent=Step("remove", 3, 0))
THREE = (member(1), member(2), member(3))


def test_a_step_is_proposed_only_after_the_joiner_has_consented_to_it() -> None:
    leader = steps()

    report, change = leader.answer(WIPED, state(), 0.0)
    assert (report.step, change) == (REMOVAL.consent, None)
    assert leader.answer(REMOVAL, state(), 0.0)[1] == MemberChange("remove", member(3), 1001, 0)

    removed = state(1, member(1), member(2), past=Past({3: ("u3",)}, (1001,)))
    report, change = leader.answer(REMOVAL, removed, 0.0)
    assert (report.step, change) == (Step("add", 99, 1001), None)
    change = leader.answer(replaced(WIPED, consent=report.step), removed, 0.0)[1]
    assert change == MemberChange("add", Member(99, "m3", ("u3",), is_learner=True), 1002, 1001)


@pytest.mark.parametrize("change", [{"cluster_id": 8}, {"cluster_id": 0}, {"has_data": True}])
def test_consent_counts_only_from_a_joiner_that_names_this_cluster(change: dict[str, Any]) -> None:
    assert steps().answer(replaced(REMOVAL, **change), state(), 0.0)[1] is None


def test_a_joiner_of_release_0_3_is_served_only_until_the_cluster_is_upgraded() -> None:
    unchecked, leader = replaced(REMOVAL, cluster_id=None), steps()
    upgraded = state(release=4, peers={2: replaced(HEALTHY, release=4)})

    report, change = leader.answer(unchecked, upgraded, 0.0)
    assert report.obstacle is not None
    assert (report.obstacle.is_final, change) == (True, None)
    assert "upgrade this member too" in report.obstacle.reason
    assert leader.answer(unchecked, state(), 0.0)[1] is not None
    assert leader.answer(unchecked, upgraded, 0.0)[1] is not None, "what has begun may finish"


def test_a_repeated_request_repeats_the_same_change() -> None:
    leader = steps()

    assert leader.answer(REMOVAL, state(), 0.0) == leader.answer(REMOVAL, state(), 1.0)


def test_a_delayed_request_does_not_remove_the_successor() -> None:
    successor = member(4, name="m3", peer_urls=("u3",))
    later = state(1, member(1), member(2), successor, peers={4: DEAD}, past=Past({}, (5,)))

    assert steps().answer(REMOVAL, later, 0.0)[1] is None


def test_a_follower_reports_but_proposes_nothing() -> None:
    report, change = steps("m2").answer(REMOVAL, state(2, peers={3: HEALTHY}), 0.0)

    assert (report.hears_predecessor, report.step, change) == (True, None, None)


@pytest.mark.parametrize(
    ("seen", "reason"),
    [
        (state(peers={3: HEALTHY}), "still heard from"),
        (state(peers={3: Peer(None, 1.9)}), "still heard from"),
        (state(3, leader=3), "still heard from"),
        (state(peers={2: DEAD}), "only 1 of 3 voters are healthy"),
        (state(peers={2: replaced(HEALTHY, responding_seconds=0.5)}), "only 1 of 3"),
        (state(1, member(1), member(3)), "only 1 of 2 voters are healthy"),
        (state(1, *THREE, member(4, is_learner=True)), "learner m4 has not been promoted"),
        (
            state(1, *THREE, member(4), member(5), peers={5: DEAD}, release=2),
            "m5 is down and may run an older release",
        ),
    ],
)
def test_the_leader_waits(seen: LocalState, reason: str) -> None:
    report, change = steps().answer(REMOVAL, seen, 0.0)

    assert report.obstacle is not None
    assert reason in report.obstacle.reason
    assert (report.obstacle.is_final, report.step, change) == (False, None, None)


@pytest.mark.parametrize(
    ("seen", "options", "reason"),
    [
        (state(peers={2: replaced(HEALTHY, release=2)}), {}, "m2 runs a trouped release without"),
        (state(auth_enabled=True), {}, "does not authenticate its peers"),
        (state(), {"owns_name": False}, "CURVE key is not the m3.pub"),
        (state(1, member(1), member(2), member(3, name="x")), {}, "x has this member's peer URL"),
        (
            state(1, member(1), member(4, name="m3"), member(5, name="m3")),
            {},
            "several members are named m3",
        ),
    ],
)
def test_the_leader_refuses(seen: LocalState, options: dict[str, Any], reason: str) -> None:
    report, change = steps().answer(REMOVAL, seen, 0.0, **options)

    assert report.obstacle is not None
    assert reason in report.obstacle.reason
    assert (report.obstacle.is_final, change) == (True, None)


def test_a_predecessor_at_another_address_must_be_silent_for_longer() -> None:
    moved = replaced(REMOVAL, peer_urls=("elsewhere",))

    assert steps().answer(moved, state(peers={3: Peer(None, 9.0)}), 0.0)[1] is None
    assert steps().answer(moved, state(peers={3: Peer(None, 10.0)}), 0.0)[1] is not None


def test_two_wiped_members_of_five_are_served_one_at_a_time() -> None:
    leader, five = steps(), state(1, *THREE, member(4), member(5), peers={4: DEAD})
    second = JoinRequest(98, "m4", ("u4",), 0.0, Step("remove", 4, 0), CLUSTER_ID)

    assert leader.answer(REMOVAL, five, 0.0)[1] is not None
    assert leader.answer(second, five, 1.0)[1] is None
    assert leader.answer(second, five, 3.0)[1] is not None, "the first joiner has gone away"


def test_a_standing_learner_blocks_no_joiner_if_another_is_allowed() -> None:
    seen = state(1, *THREE, member(4, is_learner=True))

    assert steps(learners_max=2).answer(REMOVAL, seen, 0.0)[1] is not None


@pytest.mark.parametrize(
    ("client_urls", "changes", "is_promoted"),
    [
        (("c",), {}, True),
        ((), {}, False),
        (("c",), {"index": 99}, False),
        (("c",), {"leader": 0}, False),
        (("c",), {"peers": {2: DEAD}}, False),
    ],
)
def test_a_learner_promotes_itself_once_it_has_caught_up(
    client_urls: tuple[str, ...], changes: dict[str, Any], *, is_promoted: bool
) -> None:
    learner = member(4, is_learner=True, client_urls=client_urls)

    change = steps("m4").promotion(state(4, member(1), member(2), learner, **changes))

    assert change == (MemberChange("promote", learner, 1001, 0) if is_promoted else None)
