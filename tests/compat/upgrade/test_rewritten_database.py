"""Released versions use a database that this version has rewritten with larger pages."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compat.upgrade.releases import LATEST
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import Cluster
from trouped.storage.db.database import FIRST_FILE, generation

pytestmark = [pytest.mark.e2e, pytest.mark.long]
TXNS, PUTS = 120, 100
EVERYTHING = pb.RangeRequest(key=b"0", range_end=b"1", count_only=True, serializable=True)


@pytest.mark.parametrize("version", [LATEST])
def test_an_old_member_gets_it_as_a_snapshot_and_opens_it_after_a_downgrade(
    released: Callable[[str], str], tmp_path: Path, version: str
) -> None:
    flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"]
    with Cluster(tmp_path, size=1, flags=flags) as cluster:
        (leader,) = cluster.members
        client = cluster.client(leader)
        for first in range(0, TXNS * PUTS, PUTS):
            puts = (pb.PutRequest(key=b"%01000d" % n) for n in range(first, first + PUTS))
            txn = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            client.call(txn, pb.TxnResponse, 60.0)
        directory = leader.data_dir / "member" / "db"
        cluster.wait_for(lambda: generation(directory) != FIRST_FILE, "a rewrite")
        cluster.wait_for(lambda: "compacted Raft logs" in leader.log, "a short Raft log")

        learner = cluster.add("old", leader, learner=True)
        learner.binary = released(version)
        learner.spawn()
        cluster.wait_for(lambda: "serving client traffic" in learner.log, "the learner's start")
        assert "applied snapshot" in learner.log
        assert cluster.client(learner).range(EVERYTHING).count == TXNS * PUTS

        leader.terminate(30)
        leader.binary = released(version)
        leader.spawn()
        leader.wait_ready()
        client.answer(pb.StatusRequest(), 60.0, wait=True)
        client.put(b"%01000d" % (TXNS * PUTS), b"", 60.0)
        assert client.range(EVERYTHING).count == TXNS * PUTS + 1
