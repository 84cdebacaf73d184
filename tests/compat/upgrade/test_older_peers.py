"""A member refuses peers that are too old, and names the steps that work."""

from __future__ import annotations

import pytest

from tests.compat.upgrade.releases import COMMITS, PEERS
from tests.compat.upgrade.rolling_upgrade_setup import of_release, peer_tls_flags
from tests.support.cluster_faults.managed import exit_code, listed, wipe
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.version import OLDEST_PEER_RELEASE, TOO_OLD
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
*_, NEWEST_REFUSED = (version for version in COMMITS if version not in PEERS)


def test_the_refusal_names_the_supported_releases():
    oldest, bridge, *_ = PEERS  # the second still accepts the peers that this release refuses

    assert oldest == f"0.{OLDEST_PEER_RELEASE}"
    assert f"before {oldest}: upgrade every member to {bridge} first" in TOO_OLD


@pytest.mark.parametrize(("version", "has_tls"), [("0.1", True), (NEWEST_REFUSED, False)])
def test_one_upgraded_member_waits_until_all_are_upgraded(released, tmp_path, version, has_tls):
    made = Cluster(tmp_path, flags=peer_tls_flags(tmp_path) if has_tls else [])
    with of_release(made, released(version)) as cluster:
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
    with of_release(Cluster(tmp_path), released("0.2")) as cluster:
        old, _, wiped = cluster.members
        before = [member.ID for member in listed(cluster, old)]
        wipe(wiped)
        wiped.binary, wiped.flags = trouped_binary(), ["--manage-members"]
        wiped.spawn()

        assert exit_code(wiped) == 1
        assert TOO_OLD in wiped.log
        assert [member.ID for member in listed(cluster, old)] == before
