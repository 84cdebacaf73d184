"""The applier on a volume that shrinks and grows. The volume's statistics are fake."""

import os

import pytest

from tests.support.actors.applier import Bench, opening, put
from trouped.actors.applier import disk_space, maintenance
from trouped.actors.messages import Applied, Prune, Pruned
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.policy.volume import SQLITE_WAL_BYTES_MIN
from trouped.storage.db.database import DiskFullError
from trouped.storage.db.volume import measure
from trouped.storage.maintenance.compaction import PruneProgress
from trouped.transport.local.mailbox import Flush, Tick

MIB = 1 << 20
VALUE = bytes(MIB)


class SmallDisk(Bench):
    available_mib = 3000

    def statvfs(self, _):
        blocks = self.available_mib
        return os.statvfs_result((MIB, MIB, 100, blocks, blocks, 0, 0, 0, 0, 255))

    def leave(self, available_mib):
        self.available_mib = available_mib
        self.actor.tick(Tick(0.0))

    def put(self, count):
        self.apply(*(put(self.index + number, b"k", VALUE) for number in range(count)))

    @property
    def refuses(self):
        return bool(ApplierState(self.actor.shm).no_space)

    @property
    def wal_file_bytes(self):
        return os.stat(f"{self.actor._store.path}-wal").st_size


@pytest.fixture
def bench(tmp_path, monkeypatch):
    bench = SmallDisk.__new__(SmallDisk)
    monkeypatch.setattr(os, "statvfs", bench.statvfs)
    bench.__init__(tmp_path)
    bench.apply(opening())
    yield bench
    bench.reader.close()
    bench.actor.links.close()


def test_writes_are_refused_while_only_the_reserve_is_left(bench):
    bench.leave(3)
    assert bench.refuses
    assert bench.actor._disk.ballast.present
    assert "the disk is nearly full" in bench.log.read_text()
    bench.leave(50)
    assert not bench.refuses


def test_sqlite_wal_and_transactions_shrink_with_the_space(bench):
    bench.put(12)
    assert bench.wal_file_bytes > 12 * MIB
    bench.leave(15)
    assert bench.wal_file_bytes == SQLITE_WAL_BYTES_MIN
    bench.sent.clear()

    bench.put(12)

    assert sum(isinstance(message, Applied) for _, message in bench.sent) == 12
    assert bench.wal_file_bytes < 2 * SQLITE_WAL_BYTES_MIN
    assert bench.value(b"k") == VALUE


def test_other_programs_cannot_take_the_space_that_a_checkpoint_needs(bench, tmp_path):
    bench.put(5)
    bench.leave(3000)
    store = bench.actor._store
    size, _ = store.sizes()

    assert store.path.stat().st_size < MIB
    if store.path.stat().st_blocks * 512 < size:  # the file system cannot preallocate
        assert measure(store.path, size, tmp_path / "absent").available_bytes < 2996 * MIB
    else:
        assert measure(store.path, size, tmp_path / "absent").available_bytes == 3000 * MIB


def test_large_entries_wait_a_while_for_the_space_of_their_checkpoint(bench, monkeypatch):
    monkeypatch.setattr(disk_space, "allocate_for_checkpoint", lambda *_, above_bytes: None)
    monkeypatch.setattr(disk_space, "RETRY_SECONDS_MIN", 0)
    bench.leave(0)
    bench.put(1)
    assert bench.value(b"k") is None

    monkeypatch.setattr(disk_space, "HOLD_SECONDS", 0)
    bench.actor.flush(Flush())

    assert bench.value(b"k") == VALUE


def test_room_is_published_for_the_snapshotter(bench):
    bench.leave(90)
    assert 0 < ApplierState(bench.actor.shm).room_bytes < 90 * MIB
    bench.leave(0)
    assert ApplierState(bench.actor.shm).room_bytes == 0


def test_ballast_makes_way_for_the_raft_log(bench):
    raft = RaftStateWriter(bench.actor.shm)
    raft.no_space = 1
    bench.leave(50)
    assert not bench.actor._disk.ballast.present
    raft.no_space = 0
    bench.leave(50)
    assert bench.actor._disk.ballast.present


def test_pruning_takes_shorter_slices_on_a_full_disk(bench, monkeypatch):
    def prune_slice(store, rows, revision, is_enough):
        if rows > 1:
            raise DiskFullError("database or disk is full")
        return PruneProgress(1, 1, finished=False)

    monkeypatch.setattr(maintenance, "prune_slice", prune_slice)

    bench.actor.prune(Prune(1000, 5))
    bench.actor.flush(Flush())

    assert [message.rows for _, message in bench.sent if isinstance(message, Pruned)] == [1]
    assert not bench.actor._disk.ballast.present
