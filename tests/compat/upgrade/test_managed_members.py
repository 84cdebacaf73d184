"""--manage-members beside members of earlier releases, and after their upgrade."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.cluster_faults.managed import MANAGED, exit_code, ids, listed, newcomer, wipe
from trouped.kv.version import RELEASE
from trouped.policy.join.recognition import OTHER_TOKEN
from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.pytest_trouped.member import trouped_binary
from trouped.storage.read.reader import Reader

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_a_wiped_member_is_refused_beside_an_older_one(
    released: Callable[[str], str], tmp_path: Path, version: str
) -> None:
    with of_release(Cluster(tmp_path), released(version)) as cluster:
        old, _, wiped = cluster.members
        before, actors = [member.ID for member in listed(cluster, old)], old.actors()
        wipe(wiped)
        wiped.binary, wiped.flags = trouped_binary(), ["--manage-members"]

        wiped.spawn()

        assert exit_code(wiped) == 1
        assert "runs a trouped release without --manage-members" in wiped.log
        assert [member.ID for member in listed(cluster, old)] == before
        assert old.actors() == actors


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


def refusal(joiner: ClusterMember, binary: str, token: str) -> str:
    """Start a joiner that must exit with 1, and return its log."""
    joiner.binary, joiner.token = binary, token
    try:
        joiner.spawn()
        assert exit_code(joiner) == 1
    finally:
        joiner.stop()
    return joiner.log


def test_a_cluster_of_0_3_replaces_members_while_mixed_and_checks_the_token_once_upgraded(
    released: Callable[[str], str], tmp_path: Path
) -> None:
    old, new = released("0.3"), trouped_binary()
    with of_release(Cluster(tmp_path, flags=MANAGED), old) as cluster:
        first, second, third = cluster.members
        cluster.client(first).put(b"kept", b"1")
        assert OTHER_TOKEN in refusal(newcomer(cluster, "m4", first, "a"), new, "trial")

        second.flags = [*MANAGED, "--force-new-cluster"]  # left on, which 0.3 has not recorded
        upgrade(cluster, second)
        assert "--force-new-cluster has no effect" in second.log
        first.binary = new
        replace(cluster, first)  # a joiner of this release, beside a member of 0.3
        replace(cluster, third)  # a joiner of 0.3, and a leader of this release
        upgrade(cluster, third)
        cluster.wait_for(lambda: recorded_release(cluster.leader()) == RELEASE, "all are upgraded")

        assert OTHER_TOKEN in refusal(newcomer(cluster, "m4", first, "b"), new, "trial")
        assert "upgrade this member" in refusal(newcomer(cluster, "m4", first, "c"), old, "trial")
        cluster.members.append(newcomer(cluster, "m4", second))
        cluster.spawn()
        ids(cluster)
        assert cluster.client(cluster.members[3]).get(b"kept") == b"1"


def test_a_cluster_of_0_4_replaces_members_while_mixed(
    released: Callable[[str], str], tmp_path: Path
) -> None:
    with of_release(Cluster(tmp_path, flags=MANAGED), released("0.4")) as cluster:
        first, second, third = cluster.members
        cluster.client(first).put(b"kept", b"1")

        first.binary = trouped_binary()
        replace(cluster, first)  # a joiner of this release, and a leader of 0.4
        upgrade(cluster, second)
        replace(cluster, third)  # a joiner of 0.4, and a leader of this release
        upgrade(cluster, third)

        cluster.wait_for(lambda: recorded_release(cluster.leader()) == RELEASE, "all are upgraded")
        assert {cluster.client(member).get(b"kept") for member in cluster.members} == {b"1"}


def recorded_release(member: ClusterMember) -> int:
    with closing(Reader(member.data_dir / "member" / "db")) as reader, reader.view() as view:
        return view.release()
