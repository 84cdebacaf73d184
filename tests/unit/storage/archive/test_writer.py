"""What is archived can be restored, and no writer can fork or overwrite an archive."""

import random
import shutil
from contextlib import closing

import pytest

from tests.support.backup.source import Source, restored
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.kv.store import Lease
from trouped.storage.archive import changes, journal, writer
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.directory import DirectoryBucket
from trouped.storage.archive.errors import ArchiveError, NameTakenError
from trouped.storage.archive.rebuild import Rebuild, Target, scratch_database
from trouped.storage.archive.retention import Retention, expire
from trouped.storage.archive.segment import list_sequences, segment_name
from trouped.storage.archive.snapshots import list_snapshots
from trouped.storage.db.database import open_current
from trouped.storage.db.store import SqliteStore
from trouped.storage.fs.files import OsFiles
from trouped.storage.maintenance.compaction import prune_slice
from trouped.storage.maintenance.rewrite import Rewrite


def change(source, chance):
    key, lease = b"k%d" % chance.randrange(8), chance.randrange(4)
    kind = chance.randrange(6)
    if kind == 0:
        source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=chance.randrange(5, 99)))
    elif kind == 1:
        source.apply(Op.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
    elif kind == 2:
        source.apply(Op.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=b"k5"))
    else:
        source.put(key, chance.randbytes(20), lease)


def test_every_revision_is_restored_with_its_leases(source, bucket, tmp_path, monkeypatch):
    monkeypatch.setattr(changes, "SEGMENT_BYTES", 200)
    chance, states = random.Random(1), {}
    for step in range(1, 61):
        change(source, chance)
        states[source.machine.revision] = source.state()
        if step % 25 == 0:
            source.snapshot()
        if step % 20 == 0:
            source.compact(prune=False)
            assert not source.archive().gap
            source.compact()
    for revision, state in states.items():
        assert restored(bucket, tmp_path, revision=revision) == state


def test_restore_to_a_time_has_no_later_change(source, bucket, tmp_path):
    marks, states, start = [], [], source.clock.steady_ms() + 1000
    for number in range(4):
        source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=number + 1, TTL=9))
        if number % 2:
            source.put()
        marks.append(source.mark()._replace(time_ms=start + 10 * number))
        states.append(source.state())
    offset_ms = source.dating.offset_of(source.archive(marks).head)
    for mark, state in zip(marks, states, strict=True):
        assert restored(bucket, tmp_path, time_ms=mark.time_ms + offset_ms + 9) == state
    with pytest.raises(ArchiveError, match="first restorable revision is 1"):
        restored(bucket, tmp_path, time_ms=1)


def test_time_of_a_restored_revision_precedes_the_next_write(source, bucket, tmp_path):
    marks, start = [], source.clock.steady_ms() + 1000
    for number in range(2):
        source.put()
        marks.append(source.mark()._replace(time_ms=start + 10 * number))
    offset_ms = source.dating.offset_of(source.archive(marks).head)
    rebuild = Rebuild(bucket, list_chains(bucket)[0], Target(marks[0].position.revision), print)
    with scratch_database(rebuild, tmp_path):
        assert rebuild.time_ms == marks[0].time_ms + offset_ms


def test_snapshot_ahead_of_the_segments_adds_only_its_own_revision(source, bucket, tmp_path):
    source.put()
    source.put()
    source.snapshot()
    assert list_chains(bucket)[0].end[0] == 1
    assert restored(bucket, tmp_path) == restored(bucket, tmp_path, revision=3) == source.state()
    with pytest.raises(ArchiveError, match=r"no segment holds revision 2; .* is 1"):
        restored(bucket, tmp_path, revision=2)


def test_restored_lease_does_not_keep_the_snapshots_checkpoint(source, bucket, tmp_path):
    source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=600))
    source.store.save_lease(Lease(1, 600, 2, source.machine.applied_index))
    source.snapshot()
    rebuild = Rebuild(bucket, list_chains(bucket)[0], Target(), lambda _: None)
    with scratch_database(rebuild, tmp_path) as folder, closing(open_current(folder)[1]) as copy:
        assert copy.execute("SELECT ttl, remaining_ttl FROM leases").get == (600, 0)


def test_emptied_destination_is_noticed(source, bucket, tmp_path, monkeypatch):
    monkeypatch.setattr(writer, "CHECK_SNAPSHOT_MS", 0)
    running = source.writer()
    running.append(())
    shutil.rmtree(tmp_path / "archive")
    source.put()
    with pytest.raises(ArchiveError, match="snapshots have disappeared"):
        running.append(())
    assert not source.writer().has_snapshot
    source.snapshot()
    assert restored(bucket, tmp_path) == source.state()


def test_destination_that_was_unmounted_for_a_while_has_no_hole(source, bucket, tmp_path):
    mounted, away = tmp_path / "archive", tmp_path / "away"
    running = source.writer()
    running.append(())
    mounted.rename(away)
    mounted.mkdir()
    source.put(b"a")
    with pytest.raises(ArchiveError, match="unmounted"):
        running.append(())
    running = source.writer()
    running.append(())  # begins another archive in the mount point
    mounted.rename(tmp_path / "hidden")
    away.rename(mounted)
    source.put(b"b")
    with pytest.raises(ArchiveError, match="mounted"):
        running.append(())

    assert not source.archive().gap
    assert restored(bucket, tmp_path) == source.state()


@pytest.mark.parametrize("other", [{"sequence": 9}, {"time_ms": 1}])
def test_snapshot_is_not_added_to_another_archive(source, bucket, tmp_path, other):
    head = source.archive().head._replace(**other)
    with pytest.raises(ArchiveError, match=r"missing|replaced"):
        source.snapshot(head)
    assert len(list_snapshots(bucket)) == 1


def test_idle_cluster_writes_nothing(source):
    assert source.archive().size == 0


def test_stale_leader_cannot_overwrite_a_segment(source, bucket, tmp_path):
    stale = source.writer()
    source.put(b"a")
    source.archive()
    source.put(b"b")
    with pytest.raises(NameTakenError):
        stale.append(())
    source.archive()
    assert restored(bucket, tmp_path) == source.state()


def test_cluster_with_the_same_id_and_data_is_refused(source, bucket, tmp_path):
    other = Source(tmp_path / "other", bucket)
    with pytest.raises(ArchiveError, match="another history"):
        other.writer()


def test_diverged_copy_of_the_data_is_refused(source, bucket, tmp_path):
    source.reopen()
    shutil.copytree(source.directory, tmp_path / "copy")
    copy = Source(tmp_path / "copy", bucket)
    source.put(value=b"original")
    source.archive()
    with pytest.raises(ArchiveError, match="ahead of this member"):
        copy.writer()
    copy.put(value=b"copy")
    with pytest.raises(ArchiveError, match="another history"):
        copy.writer()


def test_own_archive_is_recognised_after_many_restarts(source):
    for _ in range(12):
        source.open_session()
    assert not source.archive().gap


def test_destination_that_overwrites_is_refused(tmp_path):
    class Overwriting(DirectoryBucket):
        def create(self, name, chunks):
            self.delete([name])
            super().create(name, chunks)

    with pytest.raises(ArchiveError, match="If-None-Match"):
        Source(tmp_path / "db", Overwriting(tmp_path / "archive")).archive()


def test_pruning_starts_a_new_chain_and_the_gap_is_not_restored(source, bucket, tmp_path):
    source.put()
    before = source.state()
    source.archive()
    source.put()
    source.put()
    source.compact()
    assert source.archive().gap == "the history was compacted"
    with pytest.raises(ArchiveError, match=r"last restorable revision .* is 2,"):
        restored(bucket, tmp_path)
    source.snapshot()
    assert [chain.end[0] for chain in list_chains(bucket)] == [2, 4]
    with pytest.raises(ArchiveError, match=r"gap .* is 2,"):
        restored(bucket, tmp_path, revision=3)
    assert restored(bucket, tmp_path, revision=2) == before
    assert restored(bucket, tmp_path) == source.state()


def test_half_finished_pruning_is_a_gap_even_if_its_limit_falls(source):
    for _ in range(9):
        source.put()
    source.compact(prune=False)
    prune_slice(source.store, 3)
    prune_slice(source.store, 1, revision=1)
    assert source.archive().gap == "the history was compacted"


def test_entries_applied_without_the_journal_are_a_gap(source):
    source.reopen(SqliteStore)
    source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
    source.reopen()
    source.put()
    assert "leases and users" in source.archive().gap


def test_journal_is_bounded_and_its_overflow_is_a_gap(source, monkeypatch):
    monkeypatch.setattr(journal, "JOURNAL_BYTES", 10_000)
    source.apply(Op.LEASE_GRANT, *(pb.LeaseGrantRequest(ID=n, TTL=9) for n in range(1, 3001)))
    assert source.store.execute("SELECT count(*) FROM journal").get < 1700
    assert "leases and users" in source.archive().gap


def test_journal_survives_a_rewrite(source, bucket, tmp_path):
    source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
    rewrite = Rewrite(source.directory / "db.0-1", source.store, 4096, OsFiles(), True, -1)
    while not rewrite.step():
        pass
    rewrite.close()
    source.reopen()
    source.put(lease=1)
    assert not source.archive().gap
    assert restored(bucket, tmp_path) == source.state()


def test_retention_keeps_the_snapshot_that_precedes_its_period(source, bucket, tmp_path):
    snapshots, states = [], {}
    for number in range(3):
        revision = source.put(value=b"%d" % number)
        states[revision] = source.state()
        snapshots.append(source.snapshot())
        source.archive()
    retention = Retention(period_ms=1000, interval_ms=1000)
    expire(bucket, retention, snapshots[1], age_ms=1000)
    assert list_snapshots(bucket) == snapshots[1:]
    assert list_sequences(bucket)[0] == snapshots[1].sequence
    assert restored(bucket, tmp_path, revision=3) == states[3]
    expire(bucket, retention, snapshots[2], age_ms=1000)
    assert restored(bucket, tmp_path) == source.state()
    assert not source.archive().gap


def test_damaged_last_segment_starts_a_new_chain(source, tmp_path):
    source.put()
    source.archive()
    max((tmp_path / "archive/segments").iterdir()).write_bytes(b"")
    assert "truncated" in source.archive().gap


def test_all_that_precedes_a_huge_delete_is_archived(source, bucket, tmp_path, monkeypatch):
    source.apply(Op.PUT, *(pb.PutRequest(key=b"k%d" % number) for number in range(100)))
    source.archive()
    monkeypatch.setattr(changes, "SEGMENT_BYTES", 500)
    monkeypatch.setattr(changes, "REVISION_BYTES_MAX", 2000)
    revision = source.put(b"last")
    source.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
    before = source.state()
    source.apply(Op.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    assert source.archive().gap == f"revision {revision + 1} is too large for a segment"
    assert restored(bucket, tmp_path, revision=revision) == before


def test_destination_that_has_lost_its_last_segment_gets_no_hole(source, bucket, tmp_path):
    running = source.writer()
    source.put(b"a")
    bucket.delete([segment_name(running.append(()).head.sequence)])
    source.put(b"b")
    with pytest.raises(ArchiveError, match=r"replaced.* is missing"):
        running.append(())
    assert not source.archive().gap
    assert restored(bucket, tmp_path) == source.state()
