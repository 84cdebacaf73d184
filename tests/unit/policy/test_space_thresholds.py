"""The exact sizes and times at which --manage-space acts. The quota is 1,000 bytes."""

from math import inf

import pytest

from trouped.policy.space import Actions, Facts, SpacePolicy, SteadyClock, is_full_of_live_data
from trouped.policy.volume import Volume
from trouped.policy.window import Window

MIB = 1 << 20
ALARM = frozenset({1})
SMALL = Volume(available_bytes=12 * MIB, database_bytes=401)
"""A volume on which the database may take 401 bytes."""


def facts(used, revision=100, **more):
    return Facts(used_bytes=used, revision=revision, member_id=1, members=frozenset({1}), **more)


def after(*polls, quota=1000):
    """Return a policy that keeps no history, after polls with (time, facts)."""
    policy = SpacePolicy(quota, 0)
    for now, state in polls:
        policy.poll(now, state)
    return policy


def test_a_steady_clock_takes_steps_of_zero_to_five_seconds():
    clock = SteadyClock(20)

    assert [clock.advance(one) for one in (100, 100.5, 900, 3, 7)] == [20, 20.5, 25.5, 25.5, 29.5]
    assert SteadyClock().advance(100) == 0


def test_a_window_has_32_samples_and_saves_their_times_rounded_up():
    window, resumed = Window(64), Window(64)
    assert window.newest_time == 0

    starts = [window.start(now, 100 + now) for now in range(69)]
    resumed.resume(window.notes())

    assert starts == [0] * 64 + [100, 100, 102, 102, 104]
    assert window.notes()[:4] == [4001, 104, 6001, 106]
    assert (window.newest_time, resumed.newest_time) == (68, 68.001)
    assert [resumed.start(now, 999) for now in (68, 69, 500)] == [0, 104, 168]
    with pytest.raises(ValueError, match="shorter"):
        Window(64).resume([4001])


@pytest.mark.parametrize(
    ("quota", "limit", "target"), [(-1, 401, 200), (0, 0, 0), (300, 300, 200), (1000, 401, 200)]
)
def test_the_volume_lowers_the_limit_and_the_target(quota, limit, target):
    policy, state = after(quota=quota), facts(0, volume=SMALL)

    assert (policy.limit_bytes(state), policy.target_bytes(state)) == (limit, target)


@pytest.mark.parametrize(
    ("state", "compact_to"),
    [
        (facts(699), 0),
        (facts(700), 100),
        (facts(0, is_disk_full=True), 100),
        (facts(700, is_pruning=True), 0),
        (facts(700, 1), 0),
        (facts(700, 2), 2),
        (facts(700, compact_revision=99), 100),
        (facts(700, compact_revision=100), 0),
        (facts(700, compact_revision=101), 0),
    ],
)
def test_the_first_compaction_needs_history_and_70_percent(state, compact_to):
    assert after().poll(0, state) == Actions(compact_to, False, (), False, False)


def test_one_second_of_growth_counts_towards_the_70_percent():
    assert not after((5, facts(400))).poll(7, facts(599)).compact_to
    assert after((5, facts(400))).poll(7, facts(600)).compact_to


@pytest.mark.parametrize(
    ("lowest", "used", "more", "seconds"),
    [
        (900, 925, {}, 10),
        (900, 926, {}, 0.5),
        (800, 850, {}, 10),
        (800, 851, {}, 0.5),
        (800, 800, {"compact_revision": 101}, 10),
        (800, 990, {"compact_revision": 99}, 1),
        (800, 800, {"is_disk_full": True}, 1),
        (800, 800, {"no_space": ALARM}, 1),
    ],
)
def test_the_next_compaction_waits_for_a_quarter_of_the_room(lowest, used, more, seconds):
    policy = after((5, facts(900)), (5, facts(lowest, compact_revision=100)))
    state = facts(used, 200, **({"compact_revision": 100} | more))

    waits = (n / 2 for n in range(1, 30) if policy.poll(5 + n / 2, state).compact_to)

    assert next(waits) == seconds


def test_beyond_the_quota_any_growth_brings_the_next_compaction():
    policy = after((5, facts(1100)))

    assert not policy.poll(6, facts(1100, 200, compact_revision=100)).compact_to
    assert policy.poll(7, facts(1101, 200, compact_revision=100)).compact_to


def test_the_alarm_is_proposed_once_a_second_from_the_volumes_limit_on():
    policy = after()
    polls = {399 + n: policy.poll(n / 2, facts(399 + n, volume=SMALL)) for n in range(7)}

    assert [used for used, actions in polls.items() if actions.raise_alarm] == [401, 403, 405]
    assert not policy.poll(9, facts(500, volume=SMALL, no_space=ALARM)).raise_alarm
    assert not policy.poll(10, facts(499, volume=SMALL)).raise_alarm


@pytest.mark.parametrize(("volume", "full"), [(Volume(), 950), (SMALL, 381)])
def test_clearing_is_proposed_once_a_second_below_95_percent(volume, full):
    policy = after((5, facts(0, 1)))
    roomy, tight = (facts(n, 1, volume=volume, no_space=ALARM | {9}) for n in (full - 1, full))

    assert policy.poll(5, tight) == Actions(is_full=True)
    cleared = [policy.poll(now, roomy).clear_alarms for now in (5, 5.5, 6, 8)]
    assert cleared == [(1,), (), (1,), (1,)]


def test_the_rate_of_growth_is_a_peak_that_halves_each_second():
    policy, forecasts = after(), []
    for now, used in (
        (1, 100),
        (3, 164),
        (3, 200),
        (2, 200),
        (5, 200),
        (7, 200),
        (8, 200),
        (9, 1200),
    ):
        policy.poll(now, facts(used))
        forecasts.append(policy.seconds_until_full(facts(used)))

    assert forecasts == [inf, 836 / 32, 800 / 32, 800 / 32, 800 / 4, 800, inf, 0]


@pytest.mark.parametrize(
    ("grown", "revisions", "was_pruning", "rows"),
    [
        (4096, 4, False, 64),
        (4097, 4, False, 63),
        (1024, 1, False, 64),
        (1, 1, False, 200),
        (0, 4, False, 8),
        (-9, 4, False, 8),
        (4096, 0, False, 8),
        (4096, -1, False, 8),
        (4096, 4, True, 8),
    ],
)
def test_a_slice_has_64_kib_at_the_last_measured_row_size(grown, revisions, was_pruning, rows):
    polls = facts(0, 1), facts(8192, 2, is_pruning=was_pruning), facts(8192 + grown, 2 + revisions)

    assert after(*enumerate(polls)).slice_rows == rows


def test_slices_double_while_the_database_would_be_full_in_30_seconds_and_then_shrink():
    policy, slices = after(), []
    for now, used in enumerate([*range(968, 979), *[978] * 3, *range(977, 965, -1)]):
        policy.poll(now, facts(used, is_pruning=True))
        slices.append(policy.slice_rows / 200)

    assert slices[:11] == [1, 1, 2, 4, 8, 16, 32, 64, 100, 100, 100]
    assert slices[11:] == [96, 72, 54, 40, 30, 22, 16, 12, 9, 6, 4, 3, 2, 1, 1]


def defragmentations(states, quota=1000):
    """Return the seconds at which a policy defragments, given the facts of each second."""
    policy = after(quota=quota)
    return [n for n, state in enumerate(states) if policy.poll(3 + n, state).defragment]


@pytest.mark.parametrize(
    ("quota", "used", "free"), [(1002, 10, 251), (1000, 400, 400), (-1, 10, 64 * MIB), (0, 0, 1)]
)
def test_the_least_free_space_that_is_worth_a_defragmentation(quota, used, free):
    assert defragmentations([facts(used, free_bytes=free)] * 630, quota) == [10, 620]
    assert defragmentations([facts(used, free_bytes=free - 1)] * 20, quota) == []
    assert defragmentations([facts(used)] * 20, quota) == []


@pytest.mark.parametrize(
    ("then", "later", "second"),
    [
        (facts(14, free_bytes=600), facts(14, free_bytes=601), 10),
        (facts(14, free_bytes=600), facts(14, free_bytes=600), 21),
        (facts(3, free_bytes=600), facts(3, free_bytes=600), 15),
        (facts(4, free_bytes=600, is_pruning=True), facts(4, free_bytes=600), 16),
        (facts(4, free_bytes=600, is_defragmenting=True), facts(4, free_bytes=600), 16),
    ],
    ids=["slow growth", "reused in ten minutes", "shrinks", "prunes", "defragments"],
)
def test_free_space_must_stay_unneeded_for_ten_seconds(then, later, second):
    assert defragmentations([facts(4, free_bytes=600)] * 5 + [then] + [later] * 20) == [second]


@pytest.mark.parametrize(
    ("free", "is_pruning", "seconds"),
    [(MIB, False, [0, 10]), (MIB - 1, False, []), (MIB, True, [])],
)
def test_a_full_disk_is_defragmented_for_one_mib(free, is_pruning, seconds):
    state = facts(9 * MIB, free_bytes=free, is_disk_full=True, is_pruning=is_pruning)

    assert defragmentations([state] * 15) == seconds


@pytest.mark.parametrize(("versions", "history_bytes", "full"), [(3, 0, 950), (8, 440, 3800)])
def test_live_data_is_weighed_with_32_bytes_per_version(versions, history_bytes, full):
    total = {"keys": 3, "live_bytes": 104, "versions": versions, "history_bytes": history_bytes}

    for used in (full - 1, full, full + 1):
        assert is_full_of_live_data({"total": total, "in_use_bytes": used}, 1000) == (used >= full)


def test_a_database_without_keys_has_no_history_to_blame():
    total = dict.fromkeys(("keys", "live_bytes", "versions", "history_bytes"), 0)

    assert is_full_of_live_data({"total": total, "in_use_bytes": 950}, 1000)


def test_slices_shrink_as_soon_as_growth_stops_however_full_the_database_is():
    polls = [facts(used, is_pruning=True) for used in (700, 800, 900, 900)]

    assert after(*enumerate(polls)).slice_rows == 600
