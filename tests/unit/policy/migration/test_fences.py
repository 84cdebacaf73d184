"""Whose CORRUPT alarms a migration's source has."""

import pytest

from trouped.kv.migration.state import MigrationState, Phase
from trouped.policy.migration import fences

OWN = 0xABCDE_000000
STATE = MigrationState(Phase.FENCING, OWN + 0xFFFFFF, attempt=3)


def test_alarms_are_parsed_from_a_status():
    errors = ["memberID:17 alarm:CORRUPT ", "alarm: CORRUPT", "memberID: 5  alarm:NOSPACE", "other"]

    assert (fences.alarmed(errors, "CORRUPT"), fences.alarmed(errors, "NOSPACE")) == ((17, 0), (5,))


@pytest.mark.parametrize(
    ("phase", "raised", "abandoned"),
    [
        (Phase.FOLLOWING, 4, 4),
        (Phase.CHECKING, 3, 3),
        (Phase.FENCING, 4, 3),
        (Phase.PROMOTED, 4, 3),
    ],
)
def test_the_fourth_attempt_owns_the_fences_so_far_and_keeps_its_own(phase, raised, abandoned):
    state = MigrationState(phase, OWN + 0xFFFFFF, attempt=4)
    alarms, attempts = range(OWN - 2, OWN + 7), list(range(OWN + 1, OWN + 5))

    assert fences.fence_id(state) == OWN + 4
    assert fences.own_fences(state, alarms) == attempts[:raised]
    assert fences.abandoned_fences(state, alarms) == attempts[:abandoned]
    assert fences.foreign_alarms(state, alarms) == set(alarms) - set(attempts[:raised])


@pytest.mark.parametrize(
    ("others", "problem", "has_twin"),
    [
        ([], "", False),
        ([OWN + 4, 999], fences.SUPERSEDED, True),
        ([0x7_000001], fences.SUPERSEDED, False),
        ([0xFFFFF_0000FF], fences.SUPERSEDED, False),
        ([0x7_000000, 0x7_000100, 0x7_800001], fences.CORRUPT, False),
    ],
)
def test_another_alarm_is_a_fence_if_it_ends_in_a_small_number(others, problem, has_twin):
    alarms = [OWN + 3, *others]

    assert fences.alarm_problem(STATE, alarms) == problem
    assert fences.has_twin(STATE, alarms) == has_twin
