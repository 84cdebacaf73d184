"""A three-member cluster as clients see it: versions, leadership, errors, alarms and shutdown."""

import json
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from tests.support.cluster import Cluster
from tests.support.figures import Figure
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import COMPACTED, NO_LEADER, NO_SPACE
from trouped.kv.version import CLUSTER_VERSION
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.pytest_trouped.member import Member
from trouped.storage.fs.failures import STORAGE_EXIT_CODE

pytestmark = pytest.mark.e2e

ALARM = "/etcdserverpb.Maintenance/Alarm"
READY = "ready to serve client requests"
QUICK = ["--heartbeat-interval=50", "--election-timeout=500"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A three-member cluster shared by the tests of this module."""
    flags = [*QUICK, "--auto-compaction-retention=2s"]
    with Cluster(tmp_path_factory.mktemp("cluster"), flags=flags) as running:
        running.wait_for(
            lambda: all(READY in member.log for member in running.members), "all are ready"
        )
        running.wait_applied()  # each member knows the names that the others have published
        yield running


def get(member: Member, path: str) -> Any:
    """Return the JSON body of an HTTP endpoint, whatever its status."""
    try:
        with urllib.request.urlopen(member.url + path, timeout=10) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return json.load(error)


def member_id(cluster: Cluster, member: ClusterMember) -> int:
    found: int = cluster.status(member).header.member_id
    return found


def test_all_agree_on_the_version(cluster: Cluster) -> None:
    def versions() -> list[Any]:
        return [get(member, "/version")["etcdcluster"] for member in cluster.members]

    cluster.wait_for(lambda: versions() == [CLUSTER_VERSION] * 3, "the version is decided")


def test_the_peer_port_serves_http_endpoints(cluster: Cluster) -> None:
    for member in cluster.members:
        with urllib.request.urlopen(f"{member.peer_url}/members", timeout=10) as response:
            assert {one["name"] for one in json.load(response)} == {"m1", "m2", "m3"}


@pytest.mark.slow
def test_auto_compaction_works_despite_frequent_leader_changes(
    cluster: Cluster,
) -> None:
    client = cluster.client(cluster.members[0])
    old = client.put(b"key", b"old")

    def is_compacted() -> bool:
        """Transfer leadership, write, and check whether the old revision is compacted."""
        leader = cluster.leader()
        target = cluster.members[(cluster.members.index(leader) + 1) % 3]
        request = pb.MoveLeaderRequest(targetID=member_id(cluster, target))
        cluster.client(leader).answer(request)
        time.sleep(0.5)
        client.answer(pb.PutRequest(key=b"key", value=b"new"))
        return client.answer(pb.RangeRequest(key=b"key", revision=old)).text == COMPACTED.text

    cluster.wait_for(is_compacted, "the old revision is compacted")


def test_an_alarm_raised_at_one_member_is_seen_at_all_and_cleared_at_another(
    cluster: Cluster,
) -> None:
    first, second, third = map(cluster.client, cluster.members)
    alarm = pb.AlarmRequest(
        action=pb.AlarmRequest.ACTIVATE,
        memberID=member_id(cluster, cluster.members[0]),
        alarm=pb.AlarmType.NOSPACE,
    )

    raised = first.raw(ALARM, alarm.SerializeToString())
    refused = second.answer(pb.PutRequest(key=b"a", value=b"b"))
    third.get(b"key")  # by then it has applied the alarm
    health = get(cluster.members[2], "/health")
    excluded = get(cluster.members[2], "/health?exclude=NOSPACE")
    alarm.action = pb.AlarmRequest.DEACTIVATE
    cleared = third.raw(ALARM, alarm.SerializeToString())

    assert raised.ok
    assert cleared.ok
    assert refused.text == NO_SPACE.text
    assert health == {"health": "false", "reason": "ALARM NOSPACE"}
    assert excluded["health"] == "true"
    assert second.answer(pb.PutRequest(key=b"a", value=b"b")).ok


@pytest.mark.slow
def test_a_member_without_a_quorum_reports_no_leader(cluster: Cluster, figure: Figure) -> None:
    left, *others = cluster.members
    for member in others:
        member.stop()
    cluster.wait_for(lambda: not cluster.status(left).leader, "it knows no leader")
    put = pb.PutRequest(key=b"key", value=b"late")

    with grpc.insecure_channel(left.endpoint) as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Put")
        began = time.monotonic()
        with pytest.raises(grpc.RpcError) as at_once:
            call(put.SerializeToString(), metadata=[("hasleader", "true")], timeout=10)
        seconds = time.monotonic() - began
    began = time.monotonic()
    late = cluster.client(left).answer(put, timeout=20.0)
    waited = time.monotonic() - began
    status = cluster.status(left)
    health = get(left, "/health")
    serializable = get(left, "/health?serializable=true")
    cluster.spawn()
    cluster.wait_ready()

    assert at_once.value.details() == NO_LEADER.text
    assert late.code == "UNAVAILABLE"
    assert late.text.startswith("etcdserver: request timed out")
    assert waited > 5.5  # 5 s and two election timeouts
    figure("refusal, s", seconds, 1.0)
    figure("timeout, s", waited, 7.5)
    assert list(status.errors) == [NO_LEADER.text]
    assert health == {"health": "false", "reason": "RAFT NO LEADER"}
    assert serializable["health"] == "true"
    assert cluster.client(left).answer(put).ok


@pytest.mark.slow
def test_a_member_without_a_quorum_hashes_defragments_and_lists_leases(cluster: Cluster) -> None:
    left, *others = cluster.members
    cluster.client(left).call(pb.LeaseGrantRequest(ID=77, TTL=600), pb.LeaseGrantResponse)
    for member in others:
        member.stop()
    cluster.wait_for(lambda: not cluster.status(left).leader, "it knows no leader")

    requests = pb.HashKVRequest(), pb.HashRequest(), pb.DefragmentRequest()
    answers = [cluster.client(left).answer(request) for request in requests]
    listed: Any = cluster.client(left).answer(pb.LeaseLeasesRequest()).message
    cluster.spawn()
    cluster.wait_ready()

    assert all(answer.ok for answer in answers), answers
    assert [lease.ID for lease in listed.leases] == [77]


def test_a_full_member_raises_nospace_and_recovers_after_disarm(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    value = b"x" * 4096
    flags = ["--quota-backend-bytes=300000"]
    with (
        Member(tmp_path_factory.mktemp("full"), flags=flags) as member,
        Client(member.endpoint) as client,
    ):
        puts = 0
        while (answer := client.answer(pb.PutRequest(key=b"key", value=value))).ok:
            puts += 1
            assert puts < 200
        health = get(member, "/health")
        still_full = client.answer(pb.PutRequest(key=b"key", value=value))
        revision = client.range(pb.RangeRequest(key=b"key")).header.revision
        client.call(pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse)
        disarm = pb.AlarmRequest(
            action=pb.AlarmRequest.DEACTIVATE,
            memberID=client.call(pb.StatusRequest(), pb.StatusResponse).header.member_id,
            alarm=pb.AlarmType.NOSPACE,
        )
        disarmed = client.raw(ALARM, disarm.SerializeToString())

        again = client.answer(pb.PutRequest(key=b"key", value=value))

    assert answer.text == still_full.text == NO_SPACE.text
    assert puts > 20
    assert health["reason"] == "ALARM NOSPACE"
    assert disarmed.ok
    assert again.ok


def test_a_member_that_has_lost_its_data_does_not_vote_again(tmp_path: Path) -> None:
    """Its vote could elect a member that lacks an entry that it had acknowledged earlier."""
    with Cluster(tmp_path, flags=QUICK) as cluster:
        first, second, third = cluster.members
        cluster.wait_for(
            lambda: all(READY in member.log for member in cluster.members), "all are ready"
        )
        cluster.wait_applied()
        second.kill()
        assert cluster.client(first).answer(pb.PutRequest(key=b"precious", value=b"v")).ok
        for member in (first, third):
            member.terminate()
        shutil.rmtree(third.data_dir)

        cluster.spawn([second, third])
        assert third.process is not None
        assert third.process.wait(60) in (
            1,
            STORAGE_EXIT_CODE,
        )  # depends on whether it finds out before or after startup
        assert "has already been bootstrapped" in third.log
        assert cluster.status(second).leader == 0
        third.kill()  # so that wait_ready does not wait for it
        cluster.spawn([first])
        cluster.wait_ready()
        found = cluster.client(second).range(pb.RangeRequest(key=b"precious"))

        third.flags = [*third.flags, "--unsafe-rejoin"]
        cluster.spawn([third])
        cluster.wait_ready()
        again = cluster.client(third).range(pb.RangeRequest(key=b"precious"))

    assert found.kvs[0].value == again.kvs[0].value == b"v"
