"""The comparison of two leaders' write times."""

import pytest

from trouped.policy.placement.forecast import Forecast

FORECAST = Forecast(election_seconds=1.0)


@pytest.mark.parametrize("slow_seconds", [0.3, 0.76, 1.9])
def test_a_fast_leader_does_not_make_up_for_a_member_that_it_cannot_reach(slow_seconds):
    reaches_all = {1: 0.3, 2: 0.6, 3: slow_seconds}
    fast = {1: 0.007, 2: 0.007, 3: FORECAST.seconds_max}

    assert not FORECAST.is_better(fast, reaches_all, 2.0)
    assert FORECAST.is_better(reaches_all, fast, 2.0)


@pytest.mark.parametrize(("new", "old"), [(2.0, 3.0), (1.9, 2.9), (0.1, 1.9)])
def test_a_member_that_is_merely_slower_is_not_rescued(new, old):
    assert FORECAST.rescued({1: new}, {1: old}) == []
