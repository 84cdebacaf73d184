"""Slow links and disks under load: leadership moves only where it should, and no call fails."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import PATIENT_SECONDS, Load
from tests.support.diagnosis.lab import doctor
from tests.support.figures import Figure
from tests.support.lease.leases import grant, keep_alives, transfer
from tests.support.observe.cluster import overview_when
from tests.support.supervisor.toys import eventually
from trouped.actors.shared.raft_state import RaftState
from trouped.observe import peers
from trouped.policy.placement.decision import EVIDENCE_SECONDS
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.pytest_trouped.faults import Faults

pytestmark = [pytest.mark.e2e, pytest.mark.long]
FLAGS = ["--enable-faults", "--gateways=1"]
FAULT_SECONDS = 300.0
MOVED = "another member would serve clients better"
TTL = 10


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, flags=FLAGS) as running:
        yield running


def serve_until(cluster: Cluster, through: ClusterMember, done: Callable[[], bool]) -> float:
    """Keep a lease and a load going on all members. Return the seconds until `done`."""
    history, lease = History(), grant(cluster.client(through), TTL)
    history.begin(cluster.client(through))
    load = Load(history, cluster.endpoints, 3, pinned=True, pause=0.05, seconds=PATIENT_SECONDS)
    with load, keep_alives(through.endpoint) as stream:
        seconds = cluster.wait_for(lambda: stream.renew(lease) != TTL or done(), "the outcome")
        load.wait_for(10)
        assert stream.renew(lease) == TTL
    assert not load.errors
    history.check(cluster.client(cluster.leader()))
    return seconds


def after(seconds: float) -> Callable[[], bool]:
    until = time.monotonic() + seconds
    return lambda: time.monotonic() >= until


def findings(member: ClusterMember) -> set[tuple[str, str]]:
    report = doctor("--endpoints", member.endpoint)
    return {(one["kind"], one["member"]) for one in report["findings"]}


def distance(member: ClusterMember, peers: list[ClusterMember], ms: int) -> None:
    for peer in peers:
        Faults(member.view).delay(peer, ms=ms, seconds=FAULT_SECONDS)


def test_a_leader_with_a_slow_disk_hands_over(cluster: Cluster, figure: Figure) -> None:
    leader, (follower, _) = cluster.leader(), cluster.followers()

    Faults(leader.view).fsync_slow(200, FAULT_SECONDS, actor="raft-node")
    seconds = serve_until(cluster, follower, lambda: cluster.leads_without(leader))

    figure("time to the move, s", seconds, 30)
    assert MOVED in leader.log
    assert "expected_write_ms" in leader.log
    serve_until(cluster, follower, lambda: ("disk-slow", leader.name) in findings(follower))


def test_a_distant_leader_hands_over_unless_an_operator_chose_it(cluster: Cluster) -> None:
    leader, followers = cluster.leader(), cluster.followers()
    distance(leader, followers, 150)
    serve_until(cluster, followers[0], lambda: cluster.leads_without(leader))

    transfer(cluster, leader)
    serve_until(cluster, followers[0], after(EVIDENCE_SECONDS + 8))

    assert cluster.leader() is leader


def test_the_flag_keeps_a_leader_that_a_follower_cannot_reach(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=[*FLAGS, "--leader-placement=false"]) as cluster:
        leader, (follower, _) = cluster.leader(), cluster.followers()
        Faults(leader.view).cut(follower, 12.0)

        eventually(lambda: not cluster.status(follower).leader, "the follower notices")
        eventually(lambda: cluster.status(follower).leader, "the cut ends")

        assert MOVED not in leader.log


def test_a_distant_follower_serves_and_is_diagnosed(cluster: Cluster) -> None:
    far, near = cluster.followers()
    distance(far, cluster.others(far), 900)

    serve_until(cluster, far, after(3))
    overview_when(near, lambda found: not found["by_name"][far.name]["problem"], "it answers")
    report = doctor("--endpoints", near.endpoint)

    assert any(far.name in line and "served" in line for line in report["checked"]), report
    assert report["verdict"]["severity"] != "critical"


@pytest.mark.parametrize("is_direct", ["true", "false"])
def test_a_throttled_link_carries_a_large_put_once(tmp_path: Path, is_direct: str) -> None:
    flags = [*FLAGS, "--election-timeout=4000", f"--experimental-direct-peer-links={is_direct}"]
    with Cluster(tmp_path, flags=flags) as cluster:
        leader, (follower, _) = cluster.leader(), cluster.followers()
        client = cluster.client(follower)
        client.put(b"first", b"")
        Faults(follower.view).throttle(leader, 400_000, FAULT_SECONDS)

        began = time.monotonic()
        client.put(b"large", bytes(1_000_000))
        assert time.monotonic() - began >= 2.5
        client.put(b"behind any copy", b"")

        assert RaftState(leader.view.shm).wal_bytes < 1_100_000
        assert sum(link.sent_bytes for link in peers.samples(follower.view).values()) < 1_500_000
