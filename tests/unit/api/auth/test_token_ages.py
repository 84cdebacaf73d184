"""A simple token's age is measured on one gateway's clock, whatever the other clocks show."""

import time

import pytest

from trouped.api.auth.token_ages import TokenAges


@pytest.fixture
def ages():
    made = TokenAges()
    made.wall_clock = lambda: 1000.5
    return made


@pytest.mark.parametrize("stamp", [5, 1000, 9000])
def test_age_counts_from_the_first_sight_of_a_stamp(ages, stamp):
    assert [ages.age(stamp, now) for now in (50, 57, 170)] == [0, 7, 120]


@pytest.mark.parametrize(("stamp", "age"), [(400, 600.5), (1000, 0.5), (9000, 0)])
def test_an_inherited_stamp_is_read_as_wall_clock_time(ages, stamp, age):
    ages.inheriting = True

    assert [ages.age(stamp, now) for now in (50, 57)] == [age, age + 7]


def test_stamps_run_ahead_of_the_wall_clock_only_while_the_database_has_tokens(ages):
    assert ages.next_stamp(5000) == 1000
    ages.note(9000, 5000)
    ages.note(20, 5001)
    assert ages.next_stamp(5007.5) == 9007
    ages.forget([9000])
    assert (ages.first_seen, ages.next_stamp(5008)) == ({20: 5001}, 9008)
    ages.forget([20])
    assert ages.next_stamp(5009) == 1000


def test_the_first_stamp_is_the_wall_clock_time():
    assert int(time.time()) <= TokenAges().next_stamp(0) <= time.time()
