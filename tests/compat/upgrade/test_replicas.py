"""Read replicas beside a member of 0.7, which does not know them."""

from __future__ import annotations

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.member.replicas import FLAG, recorded_replicas
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import NOT_SUPPORTED_FOR_LEARNER
from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.parametrize("version", ["0.7"])]
PUT = pb.PutRequest(key=b"key")
REFUSAL = "every member needs trouped 0.8 or later; upgrade {}"


def restart_as(member: ClusterMember, binary: str) -> None:
    member.terminate()
    member.binary = binary
    member.start()


def hashes_agree(cluster: Cluster) -> bool:
    answers = [cluster.client(member).answer(pb.HashRequest()) for member in cluster.members]
    return all(answers) and len({answer.message.hash for answer in answers}) == 1


def test_a_replica_is_refused_until_the_last_member_is_upgraded(released, tmp_path, version):
    with of_release(Cluster(tmp_path, size=1), released(version)) as cluster:
        (voter,) = cluster.members
        replica = cluster.add("r1", voter, learner=True)
        replica.flags.append(FLAG)
        replica.binary = trouped_binary()
        replica.spawn()
        cluster.wait_for(lambda: REFUSAL.format("m1") in replica.log, "the refusal")
        assert "ready to serve client requests" not in replica.log
        assert recorded_replicas(replica) == []

        restart_as(voter, trouped_binary())

        cluster.wait_for(lambda: cluster.client(replica).answer(PUT).ok, "the replica serves")
        cluster.wait_for(lambda: hashes_agree(cluster), "the same state")


@pytest.mark.slow
def test_a_rollback_makes_a_replica_an_ordinary_learner_meanwhile(released, tmp_path, version):
    with Cluster(tmp_path, size=1) as cluster:
        (voter,) = cluster.members
        replica = cluster.add_replica()
        client = cluster.client(replica)

        restart_as(voter, released(version))
        cluster.wait_for(lambda: REFUSAL.format("m1") in replica.log, "the refusal")
        cluster.wait_for(
            lambda: client.answer(PUT).text == NOT_SUPPORTED_FOR_LEARNER.text, "a client is refused"
        )
        assert cluster.status(replica).isLearner
        restart_as(voter, trouped_binary())

        cluster.wait_for(lambda: client.answer(PUT).ok, "the replica serves")
        cluster.wait_for(lambda: hashes_agree(cluster), "the same state")
        assert recorded_replicas(voter) == recorded_replicas(replica) == ["r1"]


def test_an_older_member_that_joins_later_learns_of_the_replica_once_upgraded(
    released, tmp_path, version
):
    with Cluster(tmp_path, size=1, flags=["--strict-reconfig-check=false"]) as cluster:
        (voter,) = cluster.members
        replica = cluster.add_replica()
        older = cluster.add("m2", voter)
        older.binary = released(version)
        older.start()
        cluster.wait_for(lambda: REFUSAL.format("m2") in replica.log, "the refusal")
        assert recorded_replicas(older) == []

        restart_as(older, trouped_binary())

        cluster.wait_for(
            lambda: all(recorded_replicas(member) == ["r1"] for member in cluster.members),
            "every member has the replica",
        )
        cluster.wait_for(lambda: hashes_agree(cluster), "the same state")
        assert not any("state hash differs" in member.log for member in cluster.members)
