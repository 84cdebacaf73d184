"""--manage-members waits or refuses whenever acting could lose data or admit a stranger."""

from __future__ import annotations

import json
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import peer_tls_flags
from tests.compat.upgrade.upgrade_with_auth_setup import call, enable_auth, log_in
from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import (
    MANAGED,
    exit_code,
    ids,
    leave,
    listed,
    newcomer,
    wait_logged,
    wipe,
)
from tests.support.member.scrapes import scrape
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = pytest.mark.e2e

TROUPECTL = str(Path(sys.executable).parent / "troupectl")
LONE = [*MANAGED, "--bcrypt-cost=4"]


def refusal(member: ClusterMember) -> str:
    """Start a member that must exit with 1, and return the error that it logs last."""
    member.spawn()
    assert exit_code(member) == 1
    last = json.loads(member.log.splitlines()[-1])
    assert last["msg"] == "cannot join the cluster"
    return str(last["error"])


def has_raft_log(member: ClusterMember) -> bool:
    return (member.data_dir / "member" / "wal").exists()


def is_recorded(cluster: Cluster, action: str, text: str) -> bool:
    """Return whether some member has both logged and counted a membership change."""
    counted = f'trouped_managed_member_changes_total{{action="{action}"}} 1'
    return any(f'"{text}' in one.log and counted in scrape(one) for one in cluster.members)


def test_a_wiped_member_replaces_itself_and_a_duplicate_does_not(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        before, leader = ids(cluster), cluster.leader()
        wiped, other = cluster.others(leader)
        cluster.client(leader).put(b"kept", b"1")
        duplicate = newcomer(cluster, other.name, leader, "duplicate")
        try:
            duplicate.spawn()
            wait_logged(cluster, duplicate, "has this name and is still heard from")
        finally:
            duplicate.stop()
        wipe(wiped)
        wiped.spawn()

        after = ids(cluster)

        assert [name for name in after if after[name] != before[name]] == [wiped.name]
        assert cluster.client(wiped).get(b"kept") == b"1"
        for action, text in (("remove", "removed a"), ("add", "added a"), ("promote", "promoted")):
            cluster.wait_for(partial(is_recorded, cluster, action, text), f"{action} is recorded")


@pytest.mark.long
def test_two_wiped_members_wait_until_the_third_is_recovered(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        *wiped, third = cluster.members
        cluster.client(third).put(b"kept", b"1")
        third.kill()
        for member in wiped:
            wipe(member)

        cluster.spawn(wiped)
        for member in wiped:
            wait_logged(cluster, member, 'there is no confirmation from m3"')
        third.spawn()
        for member in wiped:
            wait_logged(cluster, member, "the members with data that answer (m3) have no leader")
        assert not any(map(has_raft_log, wiped))

        third.terminate()
        third.flags.append("--force-new-cluster")
        third.spawn()
        ids(cluster)
        assert [cluster.client(member).get(b"kept") for member in wiped] == [b"1", b"1"]


@pytest.mark.long
def test_a_lone_founder_does_not_found_again_after_its_cluster_has_grown(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        (founder,) = cluster.members
        cluster.client(founder).put(b"kept", b"1")
        by_operator = cluster.add("m2", founder)  # a voter, without which there is no quorum
        cluster.members.append(newcomer(cluster, "m3", founder))
        founder.initial_cluster = f"m1={founder.peer_url}"
        cluster.spawn()
        before = ids(cluster)
        assert "asking the leader" not in by_operator.log

        wipe(founder)
        founder.spawn()

        assert ids(cluster)["m1"] != before["m1"]
        assert cluster.client(founder).get(b"kept") == b"1"


@pytest.mark.slow
def test_empty_members_found_no_cluster_beside_a_restored_backup(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, flags=MANAGED) as cluster:
        restored, empty = cluster.members
        backup = str(tmp_path / "backup.db")
        save = [TROUPECTL, "snapshot", "save", backup, f"--endpoints={restored.endpoint}"]
        subprocess.run([*save, "--command-timeout=60s"], check=True)
        for member in cluster.members:
            wipe(member)
        wanted = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=")
        flags = [one for one in restored.command() if one.startswith((*wanted, "--initial-adv"))]
        subprocess.run([TROUPECTL, "snapshot", "restore", backup, *flags], check=True)

        cluster.spawn()

        wait_logged(cluster, empty, "the members with data that answer (m1) have no leader")
        assert not has_raft_log(empty)


@pytest.mark.long
def test_a_cluster_without_the_flag_admits_no_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        (first,) = cluster.members
        joiner = newcomer(cluster, "m2", first)
        joiner.flags.append("--manage-members")

        assert "runs without --manage-members" in refusal(joiner)
        assert len(listed(cluster, first)) == 1
        for arguments, text in (([], "is the last voter"), (["m9"], 'no member is named "m9"')):
            ended = leave(*arguments, f"--endpoints={first.endpoint}")
            assert (ended.returncode, text in ended.stderr) == (1, True), ended.stderr


@pytest.mark.parametrize(
    "flags", [[], pytest.param(["--peer-auto-tls"], marks=pytest.mark.slow)], ids=str
)
def test_with_authentication_unverified_peers_cannot_join(tmp_path: Path, flags: list[str]) -> None:
    with Cluster(tmp_path, 1, flags=[*LONE, *flags]) as cluster:
        (first,) = cluster.members
        enable_auth(first)

        error = refusal(newcomer(cluster, "m2", first))

        assert "authentication is enabled, but the cluster does not authenticate its peers" in error
        assert (
            len(call(first, log_in(first, "root"), "Cluster", pb.MemberListRequest()).members) == 1
        )


def curve_flags(folder: Path, name: str) -> list[str]:
    return [f"--peer-curve-secret-file={folder / name}.secret", f"--peer-curve-allow-dir={folder}"]


@pytest.mark.long
@pytest.mark.parametrize("protection", ["tls", "curve"])
def test_a_peer_certificate_or_key_is_the_right_to_join(tmp_path: Path, protection: str) -> None:
    keys = tmp_path / "keys"
    if protection == "curve":
        for name in ("m1", "m2"):
            subprocess.run([TROUPECTL, "keygen", str(keys), name], check=True)
    flags = curve_flags(keys, "m1") if protection == "curve" else peer_tls_flags(tmp_path)
    with Cluster(tmp_path, 1, flags=[*LONE, *flags]) as cluster:
        (first,) = cluster.members
        enable_auth(first)
        joiner = newcomer(cluster, "m2", first)
        if protection == "curve":
            joiner.flags = [*LONE, *curve_flags(keys, "m2")]
        cluster.members.append(joiner)

        joiner.spawn()

        wait_logged(cluster, joiner, "promoted this member to a voter")
        assert "user name is empty" in leave("m2", f"--endpoints={first.endpoint}").stderr
