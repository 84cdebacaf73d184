"""Members that are alive but cannot do their job: a leader is replaced, and the cluster serves."""

from __future__ import annotations

import os
import resource
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.timing import ELECTION_SECONDS, FAST
from tests.support.figures import Figure
from tests.support.supervisor.toys import eventually
from trouped.actors.raft_node.log import BACKLOG_BYTES_MAX
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.pytest_trouped.faults import Faults

pytestmark = pytest.mark.e2e
LONG = pytest.mark.long
HANG_SECONDS = 120.0  # longer than `eventually` waits
SLOW_SYNC_SECONDS = 3 * ELECTION_SECONDS


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Without the watchdog, a frozen actor stays frozen, like one that waits for a hung disk."""
    flags = [*FAST, "--enable-faults", "--stuck-detection=false", "--gateways=1"]
    with Cluster(tmp_path_factory.mktemp("stalls"), flags=flags) as running:
        yield running


@contextmanager
def stalled(member: ClusterMember, what: str) -> Iterator[None]:
    """Hang a member's syncs, slow its applier or freeze the actors named. Then restart it."""
    try:
        if what == "sync":
            Faults(member.view).fsync_slow(1000 * HANG_SECONDS, HANG_SECONDS)
        elif what == "crawl":
            Faults(member.view).slow("applier", 1000, HANG_SECONDS)
        else:
            for actor in what.split("+"):
                os.kill(member.actor(actor), signal.SIGSTOP)
        yield
    finally:
        member.kill()
        member.start()


def put_with_lease(client: Client, key: bytes, ttl: int) -> int:
    lease = client.call(pb.LeaseGrantRequest(TTL=ttl), pb.LeaseGrantResponse).ID
    client.call(pb.PutRequest(key=key, lease=lease), pb.PutResponse)
    return lease


def exists(client: Client, key: bytes) -> bool:
    return bool(client.range(pb.RangeRequest(key=key)).kvs)


@pytest.mark.parametrize(
    ("what", "reason", "seconds"),
    [
        ("sync", None, 3 * ELECTION_SECONDS),
        pytest.param("applier", "the applier is", 3 * ELECTION_SECONDS, marks=LONG),
        pytest.param("crawl", "the applier is", 3 * ELECTION_SECONDS, marks=LONG),
        pytest.param("transport+gateway-0", "the transport makes no progress", 2.5, marks=LONG),
        pytest.param("lessor", "the lessor makes no progress", 7.0, marks=LONG),
    ],
)
def test_a_stalled_leader_is_replaced_and_leases_expire(
    cluster: Cluster, what: str, reason: str | None, seconds: float, is_strict: bool, figure: Figure
) -> None:
    """A leader whose sync hangs falls silent. Any other hands over, and logs the `reason`."""
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    client = cluster.client(follower)
    logged = len(leader.log)

    with stalled(leader, what):
        put_with_lease(client, b"lock", 2)
        took = cluster.wait_for(lambda: cluster.leads_without(leader), "a new leader")
        term = cluster.status(follower).raftTerm
        eventually(lambda: not exists(client, b"lock"), "the lease expires")

        assert reason is None or reason in leader.log[logged:]
        figure("time to a new leader, s", took, seconds)
        if is_strict:
            assert cluster.status(follower).raftTerm == term


@LONG
@pytest.mark.parametrize("victims", ["all", "followers"])
def test_syncs_longer_than_the_election_timeout_cause_no_election(
    cluster: Cluster, victims: str
) -> None:
    leader, term = cluster.leader(), cluster.term()
    with ExitStack() as stack:
        for member in cluster.members if victims == "all" else cluster.others(leader):
            faults = Faults(member.view)
            faults.fsync_slow(1000 * SLOW_SYNC_SECONDS, HANG_SECONDS, actor="raft-node")
            stack.callback(faults.heal)
        for member in cluster.members:
            cluster.client(member).put(b"slow", b"")

        assert (cluster.leader(), cluster.term()) == (leader, term)


@LONG
def test_a_follower_whose_applier_hangs_stops_taking_entries(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=["--stuck-detection=false"]) as cluster:
        leader = cluster.leader()
        follower, client = cluster.others(leader)[0], cluster.client(leader)
        with cluster.frozen(follower, "applier"):
            client.put(b"first", b"")
            eventually(lambda: "the applier is behind" in follower.log, "the stall is noticed")
            unused_put = {"request_put": {"key": b"large", "value": bytes(1 << 20)}}
            for _ in range(BACKLOG_BYTES_MAX >> 20):  # fills the Raft log, but not the database
                client.call(pb.TxnRequest(failure=[unused_put]), pb.TxnResponse, 60)

            def missed_entries() -> int:
                for _ in range(50):
                    client.put(b"small", b"")
                return cluster.status(leader).raftIndex - cluster.status(follower).raftIndex

            eventually(lambda: missed_entries() > 200, "the follower refuses entries")
        cluster.wait_applied()

        assert len(cluster.hashes()) == 1


@LONG
@pytest.mark.parametrize("first_bytes", [b"", b"\xff" + bytes(8) + b"\x7f"], ids=["silent", "zmtp"])
def test_idle_connections_to_the_peer_port_do_not_exhaust_descriptors(
    tmp_path: Path, first_bytes: bytes
) -> None:
    with Cluster(tmp_path) as cluster, ExitStack() as connections:
        leader = cluster.leader()
        resource.prlimit(leader.actor("zygote"), resource.RLIMIT_NOFILE, (256, 256))
        killed = cluster.kill_actor(leader, "transport")
        eventually(lambda: leader.actors().get("transport", killed) != killed, "a new transport")
        transport = leader.actor("transport")
        assert resource.prlimit(transport, resource.RLIMIT_NOFILE) == (256, 256)

        for _ in range(300):
            idle = socket.create_connection(("127.0.0.1", leader.peer_port), timeout=60)
            connections.enter_context(idle).sendall(first_bytes)
        idle.recv(1)  # the transport has accepted them all
        client = cluster.client(cluster.others(leader)[0])
        ask = pb.LeaseTimeToLiveRequest(ID=put_with_lease(client, b"key", 600))

        assert client.call(ask, pb.LeaseTimeToLiveResponse).grantedTTL == 600
        assert leader.actor("transport") == transport
