"""Which samples of state hashes are kept, and what is recorded about them."""

import pytest

from trouped.policy.state_comparison import Sample, StateComparison, Verdict, level


@pytest.fixture
def comparison():
    made = StateComparison(0, grace_seconds=2.0)
    made.voters |= {0, 1, 2}
    return made


def test_the_level_is_the_power_of_two_in_an_index_up_to_15():
    assert [level(3 << power) for power in range(18)] == [*range(16), 15, 15]


def test_the_1024_indexes_that_were_reported_last_are_kept(comparison):
    comparison.record(0, [Sample(index, 7) for index in (*range(1, 1026), 1)], 0)

    for peer in (1, 2, 3):
        comparison.record(peer, [Sample((1, 3, 2)[peer - 1], 7)], 0)

    assert comparison.compared == {0: 1025, 1: 1, 2: 3}


def test_a_difference_at_the_first_index_is_disputed_decided_and_repaired(comparison):
    comparison.record(0, [Sample(1, 7)], 9)
    comparison.record(1, [Sample(1, 6)], 10)
    assert (comparison.differences, comparison.confirmed_index) == ({1: (1, 10)}, 0)
    assert [comparison.verdict(now) for now in (11, 13)] == [Verdict.DOUBTED, Verdict.DISPUTED]

    comparison.record(2, [Sample(1, 6)], 11)
    assert (comparison.outvoted, comparison.confirmed_index) == ({0: 1}, 0)
    assert list(comparison.opponents()) == []

    comparison.record(0, [Sample(1, 6)], 12)
    assert (comparison.outvoted, comparison.differences, comparison.confirmed_index) == ({}, {}, 1)


def test_the_earliest_opponent_that_is_not_outvoted_starts_the_grace_period(comparison):
    comparison.voters |= {3, 4}
    for member in range(3):
        comparison.record(member, [Sample(8, member)], now=10 * member)
    assert comparison.verdict(20) is Verdict.DISPUTED

    for member in range(1, 5):
        comparison.record(member, [Sample(9, member == 1)], now=20)
    assert (list(comparison.opponents()), comparison.verdict(20)) == ([2], Verdict.DOUBTED)


def test_learners_do_not_complete_a_majority(comparison):
    for member, value in enumerate((7, 6, 5, 6, 6)):
        comparison.record(member, [Sample(8, value)], 0)

    assert (comparison.outvoted, list(comparison.opponents())) == ({}, [1, 2])
