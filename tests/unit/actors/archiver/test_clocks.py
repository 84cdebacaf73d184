"""No wrong clock spoils a restore to a time, stops snapshots or makes history expire."""

import pytest

from tests.support.backup.fakes import DAY, HOUR, MINUTE, SECOND
from trouped.actors.archiver.memory import MARKS_MAX, Marks
from trouped.storage.archive.changes import Mark
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.segment import Position
from trouped.storage.archive.snapshots import list_snapshots

ERRORS = pytest.mark.parametrize("error_ms", [30 * DAY, -DAY, 20 * SECOND, -20 * SECOND])


def write(cluster, seconds=2):
    """Put a key, wait, and return a time at which that put is the last, with the state."""
    cluster.put()
    cluster.world.run(seconds)
    return cluster.world.time.now_ms, cluster.state


def check_times(cluster, *points):
    for time_ms, state in points:
        assert cluster.world.restored(cluster.store, time_ms=time_ms) == state


@ERRORS
def test_clock_that_is_wrong_for_a_moment(cluster, error_ms):
    before = write(cluster)
    cluster.leader.clock.error_ms = error_ms
    during = write(cluster), write(cluster)
    check_times(cluster, before, *during)
    cluster.leader.clock.error_ms = 0
    check_times(cluster, before, *during, write(cluster), write(cluster))
    assert "the clock was stepped" in cluster.warnings()


@ERRORS
def test_clock_that_is_wrong_from_a_reboot_until_it_is_corrected(cluster, error_ms):
    before = write(cluster)
    cluster.leader.clock.error_ms = error_ms
    cluster.leader.restart(reboots=True)
    during = write(cluster, 10)
    cluster.leader.clock.error_ms = 0
    check_times(cluster, before, during, write(cluster), write(cluster))


@pytest.mark.parametrize("error_ms", [DAY, -DAY])
def test_time_that_a_leader_with_a_wrong_clock_has_dated_is_refused(world, trio, error_ms):
    before = write(trio)
    first, second, _ = trio.members
    second.clock.error_ms = error_ms
    trio.elect(second)
    during_ms, _ = write(trio, 6)
    for _ in range(2):
        with pytest.raises(ArchiveError, match=r"after revision 2 as .* use --to-revision"):
            world.restored(trio.store, time_ms=during_ms)
        trio.elect(first)
        after = write(trio)
    check_times(trio, (before[0] - SECOND, before[1]), after)


def test_leader_whose_clock_was_ahead_is_noticed_after_that_time_has_come(world, trio):
    write(trio)
    first, second, _ = trio.members
    second.clock.error_ms = HOUR
    trio.elect(second)
    during_ms, _ = write(trio, 10)
    trio.elect(first)
    after_ms, _ = write(trio)
    trio.stop()
    world.time.now_ms += DAY
    for time_ms in (during_ms, after_ms):
        with pytest.raises(ArchiveError, match="use --to-revision"):
            world.restored(trio.store, time_ms=time_ms)


@pytest.mark.parametrize("error_ms", [30 * DAY, -30 * DAY])
def test_snapshots_go_on_and_none_expires(world, cluster, error_ms):
    world.config.backup_retention_seconds = 50
    first = list_snapshots(cluster.store)[0]
    for error in (error_ms, 0, error_ms, 0):
        cluster.leader.clock.error_ms = error
        cluster.leader.restart()
        world.run(2)
    count = len(list_snapshots(cluster.store))
    world.run(21)
    assert len(list_snapshots(cluster.store)) == count + 1
    assert first in list_snapshots(cluster.store)
    world.run(100)
    assert first not in list_snapshots(cluster.store)


def test_time_in_the_future_is_refused_and_one_long_after_the_end_is_noted(world, cluster):
    cluster.stop()
    world.time.now_ms += HOUR
    with pytest.raises(ArchiveError, match="in the future"):
        world.restored(cluster.store, time_ms=world.time.now_ms + MINUTE)
    said = []
    world.restored(cluster.store, said.append, time_ms=world.time.now_ms)
    assert said[-1].startswith("warning: the backup ends at")


def test_step_that_release_0_3_has_not_recorded_is_refused_until_the_upgrade(world, cluster):
    before = write(cluster)
    cluster.leader.clock.error_ms = DAY
    write(cluster)
    cluster.leader.clock.error_ms = 0
    after_ms, _ = write(cluster)
    cluster.store.delete(list(cluster.store.names("clocks")))
    with pytest.raises(ArchiveError, match="a wrong clock has dated the changes after revision 2"):
        world.restored(cluster.store, time_ms=after_ms)
    cluster.leader.restart(reboots=True)
    check_times(cluster, write(cluster, 10))
    assert world.restored(cluster.store, revision=2) == before[1]


def test_changes_keep_their_times_through_an_outage_and_a_restart(world, cluster):
    cluster.leader.link.fault = lambda _verb: "refused"
    points = [write(cluster) for _ in range(3)]
    cluster.leader.restart()
    cluster.leader.link.fault = lambda _verb: None
    world.run(3)
    check_times(cluster, *points)


@pytest.mark.parametrize("reboots", [False, True])
def test_time_at_which_the_archiver_did_not_run_is_reported_as_uncertain(world, cluster, reboots):
    world.run(5)
    idle_ms, state = world.time.now_ms - SECOND, cluster.state
    cluster.put()
    world.time.now_ms += 9 * SECOND
    time_ms, said = world.time.now_ms - SECOND, []
    if reboots:
        cluster.leader.restart(reboots=True)
    world.run(10)

    assert world.restored(cluster.store, said.append, time_ms=time_ms) == state
    assert any("may lack changes from before that time" in line for line in said)
    said.clear()
    assert world.restored(cluster.store, said.append, time_ms=idle_ms) == state
    assert any("warning" in line for line in said) == reboots


def test_marks_of_a_long_outage_are_bounded_and_evenly_spread():
    marks = Marks()
    for tick in range(1, 8 * HOUR // SECOND):
        marks.add(Mark(Position(tick, tick), tick * SECOND))
    times = [0, *(mark.time_ms for mark in marks.after(Position(0, 0)))]
    assert len(times) <= MARKS_MAX + 1
    assert max(map(int.__sub__, times[1:], times, strict=False)) < 10 * SECOND
    assert times[-1] - times[-100] == 99 * SECOND
