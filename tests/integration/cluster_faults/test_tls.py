"""Clusters with peer TLS survive the same faults, and their peer ports work with standard tools."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.cluster_faults.kill import LEADER, kill_in_turn
from tests.support.cluster_faults.timing import DEFAULT_ELECTION_SECONDS
from tests.support.figures import Figure
from trouped.kv.version import CLUSTER_VERSION, VERSION
from trouped.net.tls import client_ca_list
from trouped.pytest_trouped.client import CallError
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[Cluster]:
    """Three members that require client certificates from their peers (mTLS)."""
    pair = authority.issue("member")
    flags = [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
    flags += [f"--peer-trusted-ca-file={authority.path}", "--peer-client-cert-auth"]
    with Cluster(tmp_path_factory.mktemp("tls"), flags=flags) as cluster:
        if not cluster.is_trouped:
            pytest.skip("etcd has tests of its own")
        yield cluster


def curl(*arguments: str) -> subprocess.CompletedProcess[str]:
    program = shutil.which("curl")
    if program is None:
        pytest.skip("curl is not installed")
    return subprocess.run(
        [program, "-sS", "-m", "20", *arguments], capture_output=True, text=True, check=False
    )


def test_peer_http_endpoints_match_etcd(cluster: Cluster, authority: Authority) -> None:
    member = cluster.members[0]
    own = ["--cert", f"{authority.folder}/member.crt", "--key", f"{authority.folder}/member.key"]
    trusted = ["--cacert", str(authority.path)]

    def asked(path: str) -> str:
        return curl(*trusted, *own, f"{member.peer_url}{path}").stdout

    cluster.wait_for(lambda: CLUSTER_VERSION in asked("/version"), "the cluster's version", 30)
    version = {"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION, "storage": CLUSTER_VERSION}
    assert json.loads(asked("/version")) == version
    members = json.loads(asked("/members"))
    assert {one["name"] for one in members} == {"m1", "m2", "m3"}
    assert [member.peer_url] in [one["peerURLs"] for one in members]
    assert asked("/health") == "404 page not found\n"
    assert curl(*trusted, f"{member.peer_url}/version").returncode
    plain = curl(member.peer_url.replace("https", "http"))
    assert "Empty reply from server" in plain.stderr
    for cause in ("client didn't provide a certificate", "does not look like a TLS handshake"):
        cluster.wait_for(lambda cause=cause: cause in member.log, cause, 30)


def test_openssl_sees_the_members_certificate(cluster: Cluster, authority: Authority) -> None:
    program = shutil.which("openssl")
    if program is None:
        pytest.skip("openssl is not installed")
    address = f"127.0.0.1:{cluster.members[1].peer_port}"
    command = [program, "s_client", "-connect", address, "-CAfile", str(authority.path)]

    shown = subprocess.run(command, input="", capture_output=True, text=True, check=False).stdout

    assert "subject=CN = member" in shown
    assert "Verification: OK" in shown
    assert ("Acceptable client certificate CA names" in shown) == bool(client_ca_list.openssl())


def test_members_survive_kills_as_those_without_tls(cluster: Cluster, figure: Figure) -> None:
    kills = kill_in_turn(cluster, ["transport", "applier", "raft-node", *[LEADER] * 3], seed=3)

    # Failover is faster than an election timeout, because the leader's port refuses connections.
    figure(
        "shortest failover, s",
        min(one.pause_seconds for one in kills[3:]),
        DEFAULT_ELECTION_SECONDS,
    )


def test_a_member_joins_by_tls_and_one_with_a_wrong_certificate_does_not(
    cluster: Cluster, tmp_path: Path
) -> None:
    added: list[ClusterMember] = []

    def add() -> bool:  # refused until all have been connected for five seconds
        try:
            added.append(cluster.add("m4", cluster.members[0]))
        except CallError:
            return False
        return True

    cluster.wait_for(add, "a member is added", 60)
    (joining,) = added
    good = joining.flags
    bad = Authority(tmp_path / "other", "other").issue("bad")
    joining.flags = [*good, f"--peer-cert-file={bad.cert}", f"--peer-key-file={bad.key}"]
    joining.spawn()
    assert joining.process is not None
    assert joining.process.wait(60) == 1
    assert "cannot fetch cluster info from peer urls" in joining.log
    assert "after the TLS handshake" in joining.log or "remote error: tls" in joining.log

    joining.flags = good
    joining.spawn()
    cluster.wait_ready()


def test_auto_tls_needs_no_certificate_files(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, size=2, flags=["--peer-auto-tls"]) as cluster,
    ):
        assert cluster.client(cluster.members[1]).put(b"k", b"v")
        assert all("starting with peer TLS" in member.log for member in cluster.members)
