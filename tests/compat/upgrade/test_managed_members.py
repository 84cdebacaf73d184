"""--manage-members beside members of earlier releases, and after their upgrade."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.compat.upgrade.releases import PEERS
from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.cluster_faults.managed import MANAGED, ids, listed, newcomer, wait_logged, wipe
from trouped.kv.version import RELEASE
from trouped.policy.join.protocol import NO_REPLICAS_YET
from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.pytest_trouped.member import trouped_binary
from trouped.storage.read.reader import Reader

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def replace(cluster: Cluster, member: ClusterMember) -> None:
    """Wipe a member, and wait until it has joined again."""
    before = ids(cluster)
    wipe(member)
    member.spawn()
    assert ids(cluster)[member.name] != before[member.name]


def upgrade(cluster: Cluster, member: ClusterMember) -> None:
    member.terminate()
    member.binary = trouped_binary()
    member.spawn()
    cluster.wait_ready()


@pytest.mark.slow
@pytest.mark.parametrize("version", PEERS)
def test_a_mixed_cluster_replaces_members(released, tmp_path, version):
    with of_release(Cluster(tmp_path, flags=MANAGED), released(version)) as cluster:
        first, second, third = cluster.members
        cluster.client(first).put(b"kept", b"1")

        first.binary = trouped_binary()
        replace(cluster, first)  # a joiner of this release, and a leader of the old one
        upgrade(cluster, second)
        replace(cluster, third)  # a joiner of the old release, and a leader of this one
        upgrade(cluster, third)

        cluster.wait_for(lambda: recorded_release(cluster.leader()) == RELEASE, "all are upgraded")
        assert {cluster.client(member).get(b"kept") for member in cluster.members} == {b"1"}


@pytest.mark.parametrize("version", PEERS)
def test_a_replica_waits_until_an_older_leader_is_upgraded(released, tmp_path, version):
    with of_release(Cluster(tmp_path, 1, flags=MANAGED), released(version)) as cluster:
        (voter,) = cluster.members
        replica = newcomer(cluster, "r1", voter)
        replica.flags = [*replica.flags, "--read-replica"]
        cluster.members.append(replica)
        replica.spawn()

        wait_logged(cluster, replica, NO_REPLICAS_YET)
        assert len(listed(cluster, voter)) == 1

        upgrade(cluster, voter)
        cluster.client(replica).put(b"key", b"1")
        assert cluster.status(replica).isLearner


def recorded_release(member: ClusterMember) -> int:
    with closing(Reader(member.data_dir / "member" / "db")) as reader, reader.view() as view:
        return view.release()
