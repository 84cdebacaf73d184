"""Migrations from a real etcd under load, with and without kills during the promotion."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support import effort
from tests.support.cluster import Cluster
from tests.support.cluster_faults.state_hashes import wait_hashes_agree
from tests.support.migration.clusters import Target, etcd_cluster, fences, fill
from tests.support.migration.load import LOCK_TTL, Load, keep_alive
from tests.support.space import troupectl
from trouped.etcdpb import rpc_pb2 as pb

pytestmark = pytest.mark.e2e
STEPS = (
    "followBeforeHold",
    "followBeforeFence",
    "followAfterFence",
    "followAfterDrain",
    "followBeforeTakeOver",
)


def hash_at(cluster, revision):
    request = pb.HashKVRequest(revision=revision)
    return cluster.client(cluster.leader()).call(request, pb.HashKVResponse, 60).hash


def check(source, target, load, report):
    assert (report["phase"], report["forced"]) == ("promoted", False)
    final = report["final_revision"]
    load.check(final)
    assert hash_at(source, final) == hash_at(target, final)


def test_promotion_resumes_after_crashes_of_the_mirror(tmp_path):
    audit = tmp_path / "audit.log"
    with (
        etcd_cluster(tmp_path) as source,
        Load(source, target := Target(tmp_path, source, flags=[f"--audit-log={audit}"])) as load,
    ):
        fill(source.client(source.members[0]), 1000)
        with target:
            load.move()
            for step in ("followAfterFence", "followBeforeTakeOver"):
                target.failpoint(target.members[0], step, "1*panic")

            check(source, target, load, target.report("promote"))
            assert target.has_hit(target.members[0], "followBeforeTakeOver")
    lines = map(json.loads, audit.read_text().splitlines())
    promotions = [
        (line["result"], line["force"]) for line in lines if line["operation"] == "Promote"
    ]
    assert ("ok", False) in promotions


@pytest.mark.slow
def test_three_members_with_100000_keys_are_promoted_under_load(tmp_path, figure):
    with etcd_cluster(tmp_path, 3) as source:
        client = source.client(source.members[0])
        fill(client, 100_000)
        deleted = client.call(
            pb.DeleteRangeRequest(key=b"/filled/00000007"), pb.DeleteRangeResponse
        )
        client.call(pb.CompactionRequest(revision=deleted.header.revision), pb.CompactionResponse)
        with Load(source, target := Target(tmp_path, source, 3)) as load, target:
            load.move()
            assert target.report("status")["comparison"]["problem"] == ""
            began = time.monotonic()

            check(source, target, load, report := target.report("promote"))

            pause = load.longest_pause(began)
            print(f"\nwrites paused for {pause:.2f} s; {report}")  # noqa: T201
            figure("longest pause of writes, s", pause, 2)


def kill_during_promotion(folder, step, victim, keys):
    with etcd_cluster(folder, 3) as source:
        fill(source.client(source.members[0]), keys)
        # While the whole target restarts, nothing renews the lock's lease at the source.
        lock_ttl = 60 if victim == "all" else LOCK_TTL
        with Load(source, target := Target(folder, source, 3), lock_ttl) as load, target:
            load.move()
            leader = target.leader()
            target.failpoint(leader, step, '1*sleep("1500ms")')
            with ThreadPoolExecutor(1) as pool:
                promoting = pool.submit(target.follow, "promote")
                target.wait_for(lambda: promoting.done() or target.has_hit(leader, step), step)
                assert target.has_hit(leader, step), promoting.result().stderr
                killed = {"leader": [leader], "all": target.members, "source": [source.leader()]}
                for member in killed[victim]:
                    member.kill()
                if victim == "all":
                    target.spawn()
                done = promoting.result()
            if done.returncode:  # a rollback is allowed, and must leave the source writable
                assert "rolled back" in done.stderr
                load.wait_for_writes()

            check(source, target, load, target.report("promote"))
            wait_hashes_agree([member for member in target.members if member.running])


@pytest.mark.slow
def test_new_leader_finishes_the_promotion(tmp_path):
    kill_during_promotion(tmp_path, "followAfterFence", "leader", 1000)


@pytest.mark.long
def test_member_that_has_missed_the_promotion_serves_nothing_from_the_source(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source, 3) as target:
        leader, late = target.leader(), target.followers()[0]
        client = target.client(late)
        client.call(pb.LeaseGrantRequest(ID=1, TTL=600), pb.LeaseGrantResponse)
        client.put(b"key", b"old")
        with target.frozen(late, "raft-node"):
            assert troupectl("follow", "promote", f"--endpoints={leader.endpoint}").returncode == 0
            target.client(leader).put(b"key", b"new")
            target.client(leader).call(pb.LeaseRevokeRequest(ID=1), pb.LeaseRevokeResponse)
            read = client.begin(pb.RangeRequest(key=b"key"))
            written = client.begin(pb.PutRequest(key=b"late"))
            assert keep_alive(late.endpoint, 1) in (None, 0)

        assert read().message.kvs[0].value == b"new"
        assert written().ok
        assert target.client(leader).range(pb.RangeRequest(key=b"late")).count == 1


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["leader", "all", "source"])
@pytest.mark.parametrize("step", STEPS)
def test_kill_at_each_step(tmp_path, step, victim):
    keys = effort.scaled(100_000) if victim == "leader" else 1000
    kill_during_promotion(tmp_path, step, victim, keys)


@pytest.mark.slow
def test_failed_promotion_unfences_a_trouped_source_even_after_a_crash(tmp_path):
    with (
        Cluster(tmp_path / "source", 1) as source,
        Load(source, target := Target(tmp_path, source)) as load,
        target,
        ThreadPoolExecutor(1) as pool,
    ):
        load.move()
        client, member = source.client(source.members[0]), target.members[0]
        target.failpoint(member, "followAfterFence", '1*sleep("1500ms")')
        target.failpoint(member, "followAfterRollBack", "1*panic")
        promoting = pool.submit(target.follow, "promote")
        target.wait_for(lambda: target.has_hit(member, "followAfterFence"), "the fence")
        rival = pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm="CORRUPT")
        client.call(rival, pb.AlarmResponse)

        assert "another cluster has fenced it" in promoting.result().stderr
        target.wait_for(lambda: fences(client) == [7], "the removal of the fence")
        rival.action = pb.AlarmRequest.DEACTIVATE
        client.call(rival, pb.AlarmResponse)
        load.wait_for_writes()
        check(source, target, load, target.report("promote"))
