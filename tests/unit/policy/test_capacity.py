"""How a member divides its volume."""

import pytest

from trouped.policy.volume import Volume, in_flight_limit_bytes

MIB = 1 << 20


@pytest.mark.parametrize(
    ("files", "limits"),
    [
        # available, database, SQLite WAL, Raft log; reserve, room, WAL limit, database limit
        pytest.param((600, 160, 40, 0), (100, 500, 80, 596), id="Raft log elsewhere"),
        pytest.param((690, 160, 4, 10), (100, 536, 80, 596), id="Raft log below its peak"),
        pytest.param((640, 160, 0, 90), (100, 536, 80, 596), id="Raft log above its peak"),
        pytest.param((86, 8, 0, 2), (6, 30, 5, 32), id="Raft log gets half"),
        pytest.param((8000, 0, 0, 0), (128, 7868, 1000, 7740), id="large"),
        pytest.param((7, 1, 0, 0), (4, -1, 4, 0), id="tiny"),
    ],
)
def test_limits_follow_from_the_available_space(files, limits):
    names = "available_bytes", "database_bytes", "sqlite_wal_bytes", "raft_log_bytes"
    one = Volume(**{name: mib * MIB for name, mib in zip(names, files, strict=True) if mib})

    found = one.reserve_bytes, one.room_bytes, one.sqlite_wal_limit_bytes, one.database_limit_bytes

    assert found == tuple(mib * MIB for mib in limits)
    assert set(map(type, found)) == {int}


def test_a_volume_is_full_when_it_needs_its_reserve():
    assert [n for n in (-1, 0, 1) if Volume(available_bytes=8 * MIB + n).is_full] == [-1]
    assert Volume().room_bytes > 1 << 50


def test_a_database_must_be_more_than_twice_the_other_files_to_own_its_volume():
    assert [n for n in (9, 10, 11) if Volume(database_bytes=n, other_bytes=5).is_mostly_own] == [11]
    assert (Volume().is_mostly_own, Volume(database_bytes=1).is_mostly_own) == (False, True)


def test_writes_in_flight_get_an_eighth_of_the_available_space_or_one_mib():
    assert (in_flight_limit_bytes(80 * MIB + 1), in_flight_limit_bytes(0)) == (10 * MIB, MIB)
