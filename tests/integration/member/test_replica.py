"""A read replica serves clients like a follower, on a cluster of real processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from trouped.etcdpb import rpc_pb2 as pb

pytestmark = pytest.mark.e2e


def test_a_replica_serves_writes_and_linearizable_reads(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1) as cluster:
        (voter,) = cluster.members
        replica = cluster.add("r1", voter, learner=True)
        replica.flags.append("--read-replica")
        replica.start()

        cluster.client(replica).put(b"key", b"first")
        cluster.client(voter).put(b"key", b"second")
        found = cluster.client(replica).call(pb.RangeRequest(key=b"key"), pb.RangeResponse)

        assert (found.kvs[0].value, found.kvs[0].version) == (b"second", 2)
        assert cluster.status(replica).isLearner
