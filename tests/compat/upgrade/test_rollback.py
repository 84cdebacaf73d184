"""The special rollbacks of docs/operate/upgrade.md lose nothing.

test_rolling_upgrade.py has the usual case.
"""

from __future__ import annotations

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import (
    of_release,
    peer_tls_flags,
    start_as,
    troupectl,
)
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.version import TOO_OLD
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
BRIDGE = "0.6"
"""The last release that accepts peers of every earlier one."""


def write(cluster, member, key):
    put = pb.PutRequest(key=key, value=key)
    cluster.wait_for(lambda: cluster.client(member).answer(put).ok, "a write")


def assert_all_have(cluster, *keys):
    cluster.close_clients()
    for member in cluster.members:
        found = cluster.client(member).range(EVERYTHING).kvs
        assert {kv.key: kv.value for kv in found} == {key: key for key in keys}
        assert "actor crashed" not in member.log


@pytest.mark.parametrize(("version", "has_tls"), [("0.1", True), ("0.4", False), ("0.4", True)])
def test_a_member_that_refused_its_peers_rejoins_them(released, tmp_path, version, has_tls):
    made = Cluster(tmp_path, flags=peer_tls_flags(tmp_path) if has_tls else [])
    with of_release(made, released(version)) as cluster:
        first, second, third = cluster.members
        write(cluster, first, b"before")
        first.terminate(30)
        first.binary = trouped_binary()
        first.spawn()
        cluster.wait_for(lambda: TOO_OLD in first.log, "the refusal")
        write(cluster, second, b"meanwhile")

        first.terminate(30)
        if version == "0.1":
            (first.data_dir / "member/peer-tls").unlink()
        start_as(first, released(BRIDGE))
        second.terminate(30)  # so that the quorum needs the first member
        write(cluster, third, b"after")
        start_as(second, released(BRIDGE))

        assert_all_have(cluster, b"before", b"meanwhile", b"after")


def restore_all(cluster, binary, backup, token):
    for member in cluster.members:
        member.terminate(30)
        member.data_dir.rename(member.folder / f"before-{token}")
        flags = [f"--name={member.name}", f"--data-dir={member.data_dir}"]
        flags += [f"--initial-cluster={member.initial_cluster}", f"--initial-cluster-token={token}"]
        flags += [f"--initial-advertise-peer-urls={member.peer_url}"]
        assert troupectl(binary, "snapshot", "restore", backup, *flags) == 0
    of_release(cluster, binary).spawn()
    cluster.wait_ready()


def test_release_0_5_restores_a_backup_of_this_release(released, tmp_path):
    backup = tmp_path / "backup.db"
    with Cluster(tmp_path) as cluster:
        first, second, _ = cluster.members
        write(cluster, second, b"before")
        endpoint = f"--endpoints={first.endpoint}"
        assert troupectl(first.binary, "get", "any-key", endpoint) == 0
        assert troupectl(first.binary, "snapshot", "save", backup, endpoint) == 0

        restore_all(cluster, released("0.5"), backup, "restored")
        write(cluster, first, b"after")

        assert_all_have(cluster, b"before", b"after")
