"""A cursor's search for an entry ends, however many steps it takes."""

import pytest

from tests.support.storage.wal_bench import create, entry
from trouped.raft.errors import CompactedError
from trouped.raft.state import HardState, SnapshotMetadata
from trouped.storage.wal.read_back import Cursor


@pytest.fixture
def cursor(tmp_path):
    """It reads one record in a step. A leader's snapshot has replaced the entries 4 to 9."""
    wal = create(tmp_path)
    for index in (1, 2, 3):
        wal.append([entry(index)], HardState(1, 0, index))
    wal.save_snapshot(SnapshotMetadata(9, 1))
    wal.append([entry(10)], HardState(1, 0, 10))
    wal.sync()
    yield Cursor(wal, 1)
    wal.close()


def search(cursor, index):
    return next(filter(None, (cursor.read(index, 1) for _ in range(100))), None)


@pytest.mark.parametrize("missing", [4, 9, 11])
def test_a_missing_entry_is_reported_and_the_others_are_still_found(cursor, missing):
    with pytest.raises(CompactedError):
        search(cursor, missing)

    assert [search(cursor, index) for index in (3, 10)] == [[entry(3)], [entry(10)]]
