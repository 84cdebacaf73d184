"""Which member may continue an archive, and what is reported if it is not the cluster's."""

import pytest

from tests.support.backup.fakes import SECOND, MemoryBucket
from trouped.actors.archiver.takeover import CLAIM_MS, COPY_CLAIM_MS, UNREADABLE_MS
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.errors import NameTakenError

pytestmark = pytest.mark.thorough

LONGEST_WAIT_SECONDS = COPY_CLAIM_MS // SECOND + 3


def is_backed_up(cluster):
    return cluster.world.restored(cluster.store) == cluster.state


@pytest.mark.parametrize("size", [1, 3])
def test_copy_of_an_idle_cluster_is_barred_for_good(world, size):
    original = world.cluster(size)
    world.run(3)
    copy = original.copy(is_recognisable=False)
    copy.start()
    copy.put(b"rehearsal")
    world.run(3)
    original.stop()
    copy.members[-1].restart(reboots=True)
    copy.elect(copy.members[-1])
    world.run(LONGEST_WAIT_SECONDS)
    assert "started from a copy of a running cluster's data" in copy.warnings()
    original.start()
    original.put(b"production")
    world.run(LONGEST_WAIT_SECONDS)
    assert is_backed_up(original)


def test_copy_that_lacks_the_leader_of_the_original_is_held_off(world, trio):
    copy = trio.copy()
    for member in copy.members[1:]:
        member.open()
    copy.elect(copy.members[1])
    for member in copy.members[1:]:
        member.start()
    copy.put(b"rehearsal")
    world.run(LONGEST_WAIT_SECONDS)
    assert "another member is still writing the backup" in copy.warnings()
    assert is_backed_up(trio)


def test_original_that_restarts_while_its_copy_starts_keeps_the_backup(world, cluster):
    cluster.stop()
    copy = cluster.copy()
    copy.start()
    copy.put(b"rehearsal")
    world.run(10)
    cluster.start()
    world.run(LONGEST_WAIT_SECONDS)
    assert is_backed_up(cluster)


def test_moved_directory_continues_the_backup(world, cluster):
    cluster.stop()
    moved = cluster.copy()
    moved.start()
    moved.put()
    world.run(2)
    assert "another copy" in moved.leader.uploader.stats()["waiting_for"]
    world.run(LONGEST_WAIT_SECONDS)
    assert (is_backed_up(moved), len(list_chains(moved.store)), moved.warnings()) == (True, 1, "")


@pytest.mark.parametrize("retention_seconds", [1, 3600, 0])
def test_moved_directory_makes_room_only_by_expired_objects(world, cluster, retention_seconds):
    world.run(65)
    cluster.stop()
    store, names = cluster.store, set(cluster.store.objects)
    store.quota_bytes = store.used_bytes()
    world.config.backup_retention_seconds = retention_seconds
    moved = cluster.copy()
    moved.start()
    moved.put()
    world.run(3 * LONGEST_WAIT_SECONDS)
    assert is_backed_up(moved) if retention_seconds == 1 else set(store.objects) == names


def test_copy_that_cannot_claim_deletes_nothing_while_the_original_writes(world, cluster):
    world.run(45)
    names, copy = set(cluster.store.objects), cluster.copy()
    copy.members[0].link.fault = lambda verb: "refused" if verb == "write" else None
    world.config.backup_retention_seconds = 1
    copy.start()
    world.config.backup_retention_seconds = 3600
    world.run(10)
    cluster.put()
    world.run(LONGEST_WAIT_SECONDS)
    assert names <= set(cluster.store.objects)


def test_restart_and_failover_do_not_wait(world, trio):
    for member in trio.members:
        trio.stop()
        trio.start(trio.members.index(member))
        trio.put()
        world.run(1)
        assert is_backed_up(trio)
    trio.elect(trio.members[0])
    trio.put()
    world.run(1)
    assert (is_backed_up(trio), trio.warnings()) == (True, "")


def test_former_leader_that_answers_a_claim_only_delays_its_successor(world, trio):
    former, successor, _ = trio.members
    former.deposed_in = trio.term
    trio.elect(successor)
    successor.restart(reboots=True)
    trio.put()
    world.run(10)
    assert "still writing" in trio.warnings()
    former.stop()
    world.run(CLAIM_MS // SECOND + 3)
    assert is_backed_up(trio)


def test_deposed_leader_does_not_advise_a_new_url_for_its_own_backup(world, trio):
    former, successor, _ = trio.members
    former.deposed_in, former.is_busy = trio.term, True  # it is paused
    trio.elect(successor)
    successor.restart()
    trio.put()
    world.run(3)
    former.is_busy = False
    former.link.fault = lambda verb: "refused"  # its connection has not survived the pause
    world.run(2)
    former.link.fault = lambda verb: None
    world.run(3)
    assert "no longer the leader" in former.uploader.stats()["error"]
    assert "needs its own --backup-url" not in trio.warnings()
    assert is_backed_up(trio)


@pytest.mark.parametrize("compacts", [False, True])
def test_old_copy_stays_refused_once_it_has_passed_the_backup(world, cluster, compacts):
    old = cluster.copy()
    if compacts:
        cluster.put()
        cluster.put()
    else:
        cluster.apply(Op.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=9))
    world.run(2)
    cluster.stop()
    old.start()
    for _ in range(4 * compacts):
        old.put()
        old.compact()
    world.run(LONGEST_WAIT_SECONDS)
    assert "another history" in old.warnings()
    assert is_backed_up(cluster)


def test_follower_reports_that_it_does_not_share_the_destination(world, trio):
    world.run(25)
    assert not trio.warnings()
    follower = trio.members[1]
    follower.link.store = MemoryBucket()
    world.run(25)
    assert "no backup at this member's --backup-url" in follower.uploader.stats()["error"]
    assert follower.actor.metrics[ArchiverMetric.FAILURES]

    trio.elect(follower)
    trio.put()
    world.run(25)
    assert "starting a new backup" in trio.warnings()
    assert "has stopped at revision 1" in trio.members[0].uploader.stats()["error"]


@pytest.mark.parametrize("verbs", [["write"], ["write", "read", "list"]])
def test_lag_survives_restarts_and_failovers(world, trio, verbs):
    for member in trio.members:
        member.link.fault = lambda verb: "refused" if verb in verbs else None
    trio.put()
    world.run(40)
    for disrupt in (
        trio.leader.restart,
        lambda: trio.leader.restart(reboots=True, saves=False),
        lambda: trio.elect(trio.members[1]),
    ):
        disrupt()
        world.run(2)
        assert 40 * SECOND <= trio.leader.lag_ms <= 60 * SECOND
        assert "refused" in trio.leader.uploader.stats()["error"]


def test_last_segment_that_stays_unreadable_ends_its_chain(world, cluster):
    cluster.put()
    world.run(2)
    cluster.store.unreadable.add(cluster.store.newest("segments"))
    cluster.put()
    world.run(5)
    assert "input/output error" in cluster.leader.uploader.stats()["error"]
    world.run(UNREADABLE_MS // SECOND)
    assert (is_backed_up(cluster), len(list_chains(cluster.store))) == (True, 2)


def test_a_name_that_stays_taken_is_reported(world, cluster, monkeypatch):
    def create(name, _):
        raise NameTakenError(f"{name} exists")

    with monkeypatch.context() as patch:
        patch.setattr(cluster.store, "create", create)
        cluster.put(b"key")
        world.run(10)
    assert "the destination may be inconsistent" in cluster.warnings()
    world.run(LONGEST_WAIT_SECONDS)
    assert is_backed_up(cluster)
