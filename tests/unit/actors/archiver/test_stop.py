"""The last upload before a clean stop, and what is reported if it fails."""

from types import SimpleNamespace

import pytest

from tests.support.backup.source import CLUSTER_ID
from trouped.actors.archiver.observer import Observer
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.storage.archive.segment import segment_name


def finish(member):
    assert any(member.uploader.finish() for _ in range(5))
    return member.uploader.shortfall()


def test_stop_makes_the_first_snapshot(world):
    cluster = world.cluster()
    cluster.put()
    assert not finish(cluster.leader)
    assert world.restored(cluster.store) == cluster.state


def test_failed_upload_is_reported_and_tried_again(world, cluster):
    member = cluster.leader
    member.link.fault = lambda _: "refused"
    assert not finish(member)
    cluster.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
    assert "refused" in finish(member)["reason"]
    member.link.fault = lambda _: None
    assert not finish(member)
    assert world.restored(cluster.store) == cluster.state


def test_last_leader_uploads_after_it_has_lost_its_quorum(world, trio):
    former, follower, _ = trio.members
    trio.put()
    trio.leader = SimpleNamespace(id=0)
    world.run(1)
    assert not follower.uploader.finish()
    assert follower.uploader.shortfall()
    assert world.restored(trio.store) != trio.state
    assert not finish(former)
    assert not finish(follower)
    assert world.restored(trio.store) == trio.state


def test_stop_before_the_takeover_reports_only_what_the_backup_lacks(world, cluster):
    cluster.leader.restart(reboots=True)
    assert not finish(cluster.leader)

    cluster.leader.restart(reboots=True)
    cluster.write_v2()
    assert not cluster.leader.uploader.finish()
    assert cluster.leader.uploader.shortfall()


def test_stop_waits_for_writes_that_only_a_follower_may_have_applied(world):
    cluster = world.cluster()
    cluster.put()
    cluster.leader.lacks_early_commits = True
    assert not any(cluster.leader.uploader.finish() for _ in range(5))
    assert "a follower may have acknowledged" in cluster.leader.uploader.shortfall()["reason"]

    cluster.put()
    cluster.leader.lacks_early_commits = False
    assert not finish(cluster.leader)


@pytest.mark.parametrize("lack", ["nothing", "segments", "snapshots", "intact end"])
def test_only_a_restorable_backup_covers_a_stop_before_the_takeover(world, cluster, lack):
    store = cluster.store
    segments, snapshots = list(store.names("segments")), list(store.names("snapshots"))
    if lack == "intact end":
        store.create(segment_name(len(segments) + 1), [b"damaged"])
    store.delete({"segments": segments, "snapshots": snapshots}.get(lack, []))
    cluster.leader.restart(reboots=True)

    cluster.leader.uploader.finish()

    assert bool(cluster.leader.uploader.shortfall()) == (lack != "nothing")


@pytest.mark.parametrize("has_leader", [False, True])
def test_a_lagging_member_trusts_an_unknown_session_only_without_a_leader(world, trio, has_leader):
    follower, former = trio.members[1], trio.leader
    follower.restart()
    follower.deposed_in = trio.term  # it hears of no further entry
    former.restart()
    trio.put()
    world.run(60)
    observer = Observer(follower.folder / "db", follower.memory, follower.clock, 1000, False)

    for cluster_id, is_covered in ((CLUSTER_ID, not has_leader), (CLUSTER_ID + 1, False)):
        standing = SimpleNamespace(cluster_id=cluster_id, leader=int(has_leader))
        assert observer.has_all(trio.store, standing) == is_covered
