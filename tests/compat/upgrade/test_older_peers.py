"""A member refuses peers that are too old, and names the steps that work."""

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.cluster_faults.managed import MANAGED, exit_code, listed, wipe
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.version import TOO_OLD
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
NEWEST_REFUSED = "0.7"  # the pings of 0.8 are those of 0.9


def test_one_upgraded_member_waits_until_all_are_upgraded(released, tmp_path):
    with of_release(Cluster(tmp_path), released(NEWEST_REFUSED)) as cluster:
        first, second, _ = cluster.members
        first.terminate()
        first.binary = trouped_binary()
        first.spawn()
        cluster.wait_for(lambda: TOO_OLD in first.log, "the refusal")

        put = pb.PutRequest(key=b"key", value=b"kept")
        cluster.wait_for(lambda: cluster.client(second).answer(put).ok, "the others serve")
        assert not cluster.client(first).answer(pb.RangeRequest(key=b"key")).ok

        cluster.stop()
        of_release(cluster, trouped_binary()).spawn()
        cluster.wait_ready()
        assert {cluster.client(member).get(b"key") for member in cluster.members} == {b"kept"}


def test_a_joiner_changes_nothing(released, tmp_path):
    with of_release(Cluster(tmp_path, flags=MANAGED), released(NEWEST_REFUSED)) as cluster:
        old, _, wiped = cluster.members
        before = [member.ID for member in listed(cluster, old)]
        wipe(wiped)
        wiped.binary = trouped_binary()
        wiped.spawn()

        assert exit_code(wiped) == 1
        assert TOO_OLD in wiped.log
        assert [member.ID for member in listed(cluster, old)] == before
