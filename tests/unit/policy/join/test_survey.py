"""When --force-new-cluster takes effect."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.policy.joining import CLUSTER_ID, TOKEN, member, state, steps
from trouped.kv.cluster import Past
from trouped.policy.join.joiner import Joiner
from trouped.policy.join.protocol import JoinRequest
from trouped.policy.join.recognition import JoinFlags, token_digest
from trouped.policy.join.steps import LocalState
from trouped.policy.join.survey import SURVEY_ELECTIONS, UNHEARD_ELECTIONS, Survey, Survivor

END = float(SURVEY_ELECTIONS)


def survey(own: int = 3, size: int = 3, *, is_left_on: bool = False, **changes: Any) -> Survey:
    members = {number: member(number) for number in range(1, size + 1)}
    fields = {
        "member_id": own,
        "cluster_id": CLUSTER_ID,
        "name": f"m{own}",
        "token_digest": token_digest(TOKEN),
        "applied_index": 90,
        "applied_members": tuple(members.values()),
        "past": Past({}),
        "log_end": (2, 100),
        "members": members,
    }
    survivor = Survivor(**(fields | changes))
    return Survey(survivor, is_left_on=is_left_on, election_seconds=1.0, now=0.0)


def joiner(number: int, token: str = TOKEN) -> Joiner:
    flags = JoinFlags(f"m{number}", (f"u{number}",), {"m3": ["u3"]}, token)
    return Joiner(flags, None, new_id=lambda: 100 + number, election_seconds=1.0, now=0.0)


def exchange(own: Survey, *others: Survey | Joiner | LocalState) -> None:
    """Run two rounds in which every process that asks does so."""
    for other in others * 2:
        _, request = next(own.requests(0.0))
        if isinstance(other, LocalState):
            own.receive(steps(f"m{other.member_id}").answer(request, other, 0.0)[0])
            continue
        other.receive(own.answer(next(other.requests(0.0))[1], 0.0))
        other.decide(0.0)
        own.receive(other.answer(request, 0.0))


def forces(own: Survey, now: float = END) -> bool | None:
    verdict = own.decide(now)
    return verdict and verdict.forces


def test_a_survivor_forces_a_new_cluster_once_its_peers_have_stayed_silent() -> None:
    assert (forces(survey(), END - 0.1), forces(survey())) == (None, True)
    assert forces(survey(1, 1), 0.0)


def test_silence_proves_nothing_if_the_flag_was_left_on() -> None:
    assert forces(survey(is_left_on=True)) is False


@pytest.mark.parametrize("is_left_on", [False, True])
def test_joiners_in_the_place_of_a_majority_prove_that_the_quorum_is_lost(is_left_on: bool) -> None:
    own = survey(is_left_on=is_left_on)

    exchange(own, joiner(1))
    assert forces(own, 0.0) is None
    exchange(own, joiner(2))
    assert forces(own, 0.0)


def test_joiners_of_another_cluster_prove_nothing() -> None:
    own = survey(is_left_on=True)

    exchange(own, joiner(1), joiner(2, "trial"))

    assert forces(own) is False


def test_late_requests_of_joiners_that_are_gone_prove_nothing() -> None:
    own = survey(is_left_on=True)

    for number in (1, 2):
        own.answer(JoinRequest(99, f"m{number}", (f"u{number}",), 0.0, None, CLUSTER_ID), 0.0)

    assert forces(own) is False


@pytest.mark.parametrize(
    ("size", "other", "reason"),
    [
        (5, state(1), "the cluster has a leader, m1"),
        (3, state(2, leader=0), "the running members with data are a quorum"),
        (3, survey(2), "the running members with data are a quorum"),
        (5, state(2, leader=0, index=101), "m2 is the better survivor"),
    ],
)
def test_the_flag_has_no_effect_if(size: int, other: Survey | LocalState, reason: str) -> None:
    own = survey(size=size)

    exchange(own, other)

    verdict = own.decide(0.0)
    assert verdict is not None
    assert not verdict.forces
    assert reason in verdict.reason


@pytest.mark.parametrize(("log_end", "winner"), [((2, 100), 3), ((2, 101), 2), ((3, 95), 2)])
def test_of_two_survivors_only_the_one_with_the_more_recent_log_forces(
    log_end: tuple[int, int], winner: int
) -> None:
    surveys = {2: survey(2, 5, log_end=log_end), 3: survey(3, 5)}

    exchange(surveys[3], surveys[2])

    assert [number for number, one in surveys.items() if forces(one)] == [winner]


def test_a_peer_that_has_just_started_is_awaited() -> None:
    own = survey(size=5)

    own.answer(next(survey(2, 5).requests(END))[1], END)

    assert (forces(own), forces(own, 2 * END)) == (None, True)


def test_a_peer_whose_answers_do_not_arrive_is_awaited_longer() -> None:
    own = survey()

    assert own.decide(UNHEARD_ELECTIONS - 0.1, has_unheard_peer=True) is None
    assert own.decide(UNHEARD_ELECTIONS, has_unheard_peer=True) == own.decide(END)


def test_removed_members_and_other_clusters_do_not_count() -> None:
    own = survey(past=Past({9: ("u1",)}))

    exchange(own, state(9, leader=9), state(1, cluster_id=8))

    assert forces(own)


def test_a_member_that_has_not_finished_joining_forces_nothing() -> None:
    assert forces(survey(4, is_left_on=True), 0.0) is False
