"""Read replicas join, return, leave, become voters and outlive the voters, as real processes."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import (
    MANAGED,
    WAIT_SECONDS,
    exit_code,
    leave,
    listed,
    newcomer,
    wipe,
)
from tests.support.cluster_faults.timing import FAST
from tests.support.member.replicas import recorded_replicas
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import REPLICA_NOT_PROMOTED
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.pytest_trouped.member import Member

pytestmark = pytest.mark.e2e

FLAG = "--read-replica"


def spawn(cluster: Cluster, name: str, *flags: str) -> ClusterMember:
    """Start a member that joins by itself."""
    member = newcomer(cluster, name, cluster.members[0])
    member.flags = [*member.flags, *flags]
    cluster.members.append(member)
    member.spawn()
    return member


@contextmanager
def voter_and_replica(folder: Path) -> Iterator[tuple[Cluster, ClusterMember, ClusterMember]]:
    with Cluster(folder, 1, flags=MANAGED) as cluster:
        (voter,) = cluster.members
        cluster.client(voter).put(b"kept", b"1")
        replica = spawn(cluster, "r1", FLAG)
        await_key(cluster, replica)
        yield cluster, voter, replica


def add_replica(cluster: Cluster, name: str) -> ClusterMember:
    """Add a replica by etcd's procedure, whose variables include no token."""
    member = cluster.add(name, cluster.members[0], learner=True)
    member.flags, member.token = [*member.flags, FLAG], "etcd-cluster"
    member.start()
    return member


def entry(cluster: Cluster, member: ClusterMember) -> pb.Member:
    (found,) = (one for one in listed(cluster, cluster.members[0]) if one.name == member.name)
    return found


def await_key(cluster: Cluster, member: ClusterMember) -> None:
    def has_key() -> bool:
        found = cluster.client(member).answer(pb.RangeRequest(key=b"kept"), 2.0).message
        return found is not None and found.count == 1

    cluster.wait_for(has_key, f"{member.name} serves the key", WAIT_SECONDS)


@pytest.mark.long
def test_replicas_join_return_and_leave_and_delay_no_voter(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        (first,) = cluster.members
        cluster.client(first).put(b"kept", b"1")
        wiped, frozen = spawn(cluster, "r1", FLAG), spawn(cluster, "r2", FLAG)
        await_key(cluster, wiped)
        await_key(cluster, frozen)
        before = entry(cluster, wiped).ID

        with cluster.frozen(frozen):
            wipe(wiped)
            await_key(cluster, spawn(cluster, "m2"))
            wiped.spawn()
            await_key(cluster, wiped)

        assert before != entry(cluster, wiped).ID
        assert [entry(cluster, one).isLearner for one in cluster.members] == [0, 1, 1, 0]
        assert "has left" in leave(f"--endpoints={wiped.endpoint}").stdout
        assert exit_code(wiped) == 0


def test_a_replica_that_was_added_by_hand_returns_without_its_data(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=[*FAST, "--gateways=1"]) as cluster:
        cluster.client(cluster.members[0]).put(b"kept", b"1")
        wiped = add_replica(cluster, "r1")
        flags, before = wiped.initial_cluster, entry(cluster, wiped).ID
        add_replica(cluster, "r2").kill()  # beyond --max-learners

        wipe(wiped)
        wiped.initial_cluster = flags
        wiped.spawn()

        await_key(cluster, wiped)
        assert entry(cluster, wiped).isLearner
        assert before != entry(cluster, wiped).ID


def test_a_replica_becomes_a_voter_only_after_a_start_without_the_flag(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        client = cluster.client(cluster.members[0])
        client.put(b"kept", b"1")
        replica = spawn(cluster, "r1", FLAG)
        await_key(cluster, replica)
        promotion = pb.MemberPromoteRequest(ID=entry(cluster, replica).ID)

        assert client.answer(promotion).text == REPLICA_NOT_PROMOTED.text

        replica.terminate()
        replica.flags.remove(FLAG)
        replica.spawn()
        cluster.wait_for(lambda: client.answer(promotion).message is not None, "it is promoted")
        await_key(cluster, replica)
        assert not entry(cluster, replica).isLearner


@pytest.mark.slow
def test_a_cluster_is_recovered_from_a_replica(tmp_path: Path) -> None:
    with voter_and_replica(tmp_path) as (cluster, voter, replica):
        wipe(voter)
        save = [
            "snapshot",
            "save",
            str(tmp_path / "saved.db"),
            "--allow-stale",
            f"--endpoints={replica.endpoint}",
        ]
        subprocess.run([Path(sys.executable).parent / "troupectl", *save], check=True)

        replica.terminate()
        replica.flags = [*voter.flags, "--force-new-cluster"]
        replica.start()
        await_key(cluster, replica)
        voter.initial_cluster, voter.state = f"r1={replica.peer_url}", "existing"
        voter.spawn()

        await_key(cluster, voter)
        cluster.client(voter).put(b"new", b"2")
        assert [one.isLearner for one in listed(cluster, voter)] == [False, False]


@pytest.mark.long
def test_only_a_replica_leaves_by_its_data_directory_and_only_with_a_quorum(tmp_path: Path) -> None:
    with voter_and_replica(tmp_path) as (cluster, voter, replica):
        local = f"--data-dir={replica.data_dir}"

        assert "not a read replica" in leave(f"--data-dir={voter.data_dir}").stderr
        assert "neither a name nor" in leave(local, voter.name).stderr
        voter.terminate()
        assert "may still be in the cluster" in leave(local, "--wait=1ms").stderr
        replica.terminate()
        assert leave(local).stderr.startswith("Error: ")
        voter.start()
        replica.start()

        assert leave(local).stdout == 'Member "r1" has left its cluster\n'
        assert exit_code(replica) == 0
        assert [one.name for one in listed(cluster, voter)] == [voter.name]


@pytest.mark.slow
@pytest.mark.parametrize(("suffix", "reason"), [("", "was restored"), ("-new", "cluster IDs")])
def test_a_replica_of_an_earlier_cluster_says_so(tmp_path: Path, suffix: str, reason: str) -> None:
    snapshot = [Path(sys.executable).parent / "troupectl", "snapshot"]
    with voter_and_replica(tmp_path) as (cluster, voter, replica):
        saved = tmp_path / "saved.db"
        subprocess.run([*snapshot, "save", saved, f"--endpoints={voter.endpoint}"], check=True)
        cluster.client(replica).put(b"newer", b"than the backup")
        replica.terminate()
        wipe(voter)
        identity = [
            f"--name={voter.name}",
            f"--data-dir={voter.data_dir}",
            f"--initial-advertise-peer-urls={voter.peer_url}",
            f"--initial-cluster={voter.name}={voter.peer_url}",
            f"--initial-cluster-token={voter.token}{suffix}",
        ]
        subprocess.run([*snapshot, "restore", saved, *identity], check=True)
        voter.start()

        replica.spawn()

        assert exit_code(replica) != 0
        log = replica.log_path.read_text()
        assert "belongs to an earlier cluster" in log
        assert reason in log
        assert recorded_replicas(replica) == ["r1"]
        assert len(listed(cluster, voter)) == 1
        assert "snapshot salvage" in log
        salvaged = tmp_path / "salvaged.db"
        subprocess.run(
            [*snapshot, "salvage", f"--data-dir={replica.data_dir}", salvaged], check=True
        )
        assert b"than the backup" in salvaged.read_bytes()


def test_a_replica_founds_no_cluster(tmp_path: Path) -> None:
    alone = Member(tmp_path / "alone", flags=[FLAG])
    managed = Member(tmp_path / "managed", flags=[*MANAGED, FLAG])
    try:
        alone.spawn()
        managed.spawn()

        assert exit_code(alone) == 1
        assert "a read replica cannot found a cluster" in alone.log
        eventually(lambda: "no member with data answers" in managed.log, "the replica waits")
    finally:
        alone.stop()
        managed.stop()
