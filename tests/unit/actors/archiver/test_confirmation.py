"""Only what peers have confirmed is archived."""

import pytest

from tests.support.backup.fakes import SECOND
from tests.support.backup.world import InlineSnapshotJob
from tests.support.supervisor.toys import eventually
from trouped.actors.archiver.snapshot_job import SnapshotJob
from trouped.storage.archive import changes
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.directory import DirectoryBucket
from trouped.storage.archive.snapshots import list_snapshots


def confirm(cluster):
    """Confirm the present state, and no later one."""
    cluster.archivable_index = len(cluster.log)
    return cluster.state


def test_wait_shows_as_lag_with_its_cause(world, trio):
    confirmed = confirm(trio)
    trio.put()
    world.run(30)
    assert world.restored(trio.store) == confirmed
    assert trio.leader.lag_ms >= 30 * SECOND
    assert "peers to confirm" in trio.leader.uploader.stats()["waiting_for"]
    confirm(trio)
    world.run(2)
    assert (world.restored(trio.store), trio.leader.lag_ms) == (trio.state, 0)
    assert not trio.leader.uploader.stats()["waiting_for"]


def test_backlog_waits_once_and_does_not_chase_writes(world, trio, monkeypatch):
    monkeypatch.setattr(changes, "SEGMENT_BYTES", 1)
    confirm(trio)
    for _ in range(5):
        trio.put()
    world.run(1)
    confirm(trio)
    trio.put()
    world.run(1)
    assert trio.leader.uploader.archived_revision in (5, 6)


def test_compaction_during_the_wait_leaves_no_gap(world, trio):
    confirm(trio)
    trio.put()
    trio.put()
    world.run(1)
    trio.compact()
    confirm(trio)
    world.run(2)
    assert (world.restored(trio.store), len(list_chains(trio.store))) == (trio.state, 1)


def test_waiting_leader_still_answers_a_copy(world, trio):
    confirm(trio)
    trio.put()
    copy = trio.copy()
    for member in copy.members[1:]:
        member.open()
    copy.elect(copy.members[1])
    copy.members[1].start()
    copy.put(b"rehearsal")
    world.run(20)
    assert "still writing" in copy.warnings()
    confirm(trio)
    world.run(2)
    assert (world.restored(trio.store), len(list_chains(trio.store))) == (trio.state, 1)


@pytest.mark.parametrize("is_doubted", [False, True])
def test_stop_archives_unconfirmed_writes_unless_in_doubt(world, trio, is_doubted):
    confirmed, leader = confirm(trio), trio.leader
    trio.put()
    world.run(1)
    trio.put()
    assert not leader.uploader.finish()
    leader.is_doubted = is_doubted
    world.time.now_ms += SECOND
    assert leader.uploader.finish()
    assert world.restored(trio.store) == (confirmed if is_doubted else trio.state)
    assert ("differs from a peer's" in str(leader.uploader.shortfall())) == is_doubted


def test_outvoted_peer_causes_one_new_snapshot(world, trio):
    trio.put()
    trio.outvoted_index = len(trio.log)
    world.run(5)
    assert len(list_snapshots(trio.store)) == 2


@pytest.mark.e2e
def test_snapshot_process_waits_for_confirmation(world, tmp_path):
    world.config.backup_url, world.config.wal_dir = f"file://{tmp_path}/archive", None
    trio = world.cluster(3, DirectoryBucket(tmp_path / "archive"))
    world.run(3)
    confirm(trio)
    leader = trio.leader
    job = SnapshotJob(leader.actor, leader.folder / "db", leader.memory.dating)
    trio.put()
    world.time.now_ms += 20 * SECOND

    def poll():
        job.poll(leader.uploader._writer, leader._standing())
        return job

    try:
        eventually(lambda: poll().awaited_index == len(trio.log), "the question")
        assert len(list_snapshots(trio.store)) == 1
        confirm(trio)
        eventually(lambda: poll() and len(list_snapshots(trio.store)) > 1, "the snapshot")
    finally:
        job.stop()


def test_segments_without_a_snapshot_are_no_backup_at_any_member(world, monkeypatch):
    monkeypatch.setattr(InlineSnapshotJob, "poll", lambda *_: None)
    cluster = world.cluster(3)
    cluster.put()

    world.run(90)

    assert cluster.store.names("segments")
    assert all(member.lag_ms >= 90 * SECOND for member in cluster.members)
