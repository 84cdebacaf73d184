"""Wrong addresses, forgotten flags and outdated volumes neither mix clusters nor lose writes."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import (
    MANAGED,
    exit_code,
    ids,
    listed,
    newcomer,
    wait_logged,
    wipe,
)
from tests.support.cluster_faults.timing import FAST
from trouped.pytest_trouped.cluster import ClusterMember
from trouped.storage.fs.failures import STORAGE_EXIT_CODE

pytestmark = pytest.mark.e2e

FORCE = "--force-new-cluster"
NO_EFFECT = f"{FORCE} has no effect"


def restart(member: ClusterMember) -> None:
    """Stop a member if it runs, and start it with an empty log file."""
    if member.running:
        member.terminate()
    member.log_path.unlink(missing_ok=True)
    member.spawn()


@pytest.mark.long
def test_only_the_token_of_the_first_start_admits_a_joiner(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        (first,) = cluster.members
        joiner, stranger = newcomer(cluster, "m2", first), newcomer(cluster, "m1", first, "other")
        first.token = stranger.token = "etcd-cluster"
        restart(first)
        cluster.wait_ready()

        stranger.spawn()
        assert exit_code(stranger) == 1
        assert "was not created with this member's --initial-cluster-token" in stranger.log
        assert len(listed(cluster, first)) == 1

        cluster.members.append(joiner)
        joiner.spawn()
        wait_logged(cluster, joiner, "joining the cluster")


@pytest.mark.long
def test_a_forgotten_force_new_cluster_waits_for_the_next_lost_quorum(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        first, second, third = cluster.members
        cluster.client(first).put(b"before", b"1")
        for member in cluster.members:
            member.flags = [*MANAGED, FORCE]
        wipe(second)
        wipe(third)
        for member in cluster.members:
            restart(member)
        recovered = ids(cluster)

        first.terminate()
        cluster.wait_for(lambda: cluster.leads_without(first), "the others have a leader")
        cluster.client(second).put(b"missed", b"1")
        for member in (second, third):
            member.kill()
        restart(first)
        wait_logged(cluster, first, "the flag was already set at this member's previous start")
        for member in (second, third):
            restart(member)
        assert ids(cluster) == recovered
        assert cluster.client(first).get(b"missed") == b"1"

        wipe(first)
        wipe(second)
        cluster.spawn()
        for member in (first, second):
            wait_logged(cluster, member, "have no leader")
        restart(third)
        assert ids(cluster)[third.name] == recovered[third.name]
        assert [cluster.client(first).get(key) for key in (b"before", b"missed")] == [b"1", b"1"]


@pytest.mark.long
@pytest.mark.parametrize("tls", [[], pytest.param(["--peer-auto-tls"], marks=pytest.mark.slow)])
def test_force_new_cluster_spares_a_quorum_and_works_after_a_start_without_it(
    tmp_path: Path, tls: list[str]
) -> None:
    flags = [*FAST, *tls]
    with Cluster(tmp_path, flags=flags) as cluster:
        first, second, third = cluster.members
        first.flags = [*flags, FORCE]
        restart(first)
        wait_logged(cluster, first, NO_EFFECT)
        cluster.wait_ready()
        cluster.client(first).put(b"kept", b"1")

        wipe(second)
        wipe(third)
        first.flags = flags
        restart(first)
        wait_logged(cluster, first, "restarting local member")
        first.flags = [*flags, FORCE]
        restart(first)

        first.wait_ready()
        assert len(listed(cluster, first)) == 1
        assert cluster.client(first).get(b"kept") == b"1"


@pytest.mark.long
def test_force_new_cluster_accepts_the_data_directory_of_another_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, flags=FAST) as cluster:
        first, second = cluster.members
        cluster.client(first).put(b"kept", b"1")
        first.terminate()
        wipe(second)
        shutil.copytree(first.data_dir, second.data_dir)

        for flags in ([*FAST, FORCE], [*FAST]):
            second.flags = flags
            restart(second)
            second.wait_ready()
            assert cluster.client(second).get(b"kept") == b"1"


@pytest.mark.long
def test_an_outdated_volume_stops_its_member_with_an_error(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=MANAGED) as cluster:
        leader, member = cluster.leader(), cluster.followers()[0]
        early, late = tmp_path / "early", tmp_path / "late"
        member.terminate()
        shutil.copytree(member.data_dir, early)
        member.spawn()
        cluster.client(leader).put(b"kept", b"1")
        cluster.wait_ready()
        cluster.wait_applied()
        member.terminate()
        member.data_dir.rename(late)
        early.rename(member.data_dir)
        for _ in range(2):  # the second start needs no leader to tell it
            restart(member)
            assert exit_code(member) == STORAGE_EXIT_CODE
            assert "the data directory is an earlier copy" in member.log

        wipe(member)
        member.spawn()
        ids(cluster)
        wipe(member)
        other = cluster.others(member)[0]
        with cluster.frozen(other):
            shutil.copytree(other.data_dir, member.data_dir)
        member.spawn()
        assert exit_code(member) == STORAGE_EXIT_CODE
        assert f"belongs to member {other.name}" in member.log

        wipe(member)
        late.rename(member.data_dir)
        member.spawn()

        assert exit_code(member) == STORAGE_EXIT_CODE
        assert "belongs to a member that has been replaced" in member.log
