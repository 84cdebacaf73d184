"""Members of different histories refuse each other, although their IDs are the same."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.managed import MANAGED, exit_code, ids, newcomer, wipe
from tests.support.cluster_faults.restores import assert_refused, restore, save, serve
from tests.support.cluster_faults.timing import FAST
from trouped.actors.peering.origin_file import read_origin
from trouped.policy.origin.identity import FORKED, OTHER_NONCE, OTHER_SEED, conflict
from trouped.storage.fs.failures import STORAGE_EXIT_CODE

pytestmark = pytest.mark.e2e


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A stopped cluster whose backup has `owner=alice`, and whose members have `owner=bob`."""
    with Cluster(tmp_path, flags=FAST) as made:
        client = made.client(made.members[0])
        client.put(b"owner", b"alice")
        save(made)
        client.put(b"owner", b"bob")
        made.wait_applied()
        made.stop()
        yield made


def test_a_member_that_is_restored_alone_is_refused(cluster: Cluster) -> None:
    *others, odd = cluster.members
    restore(cluster, odd)

    odd.spawn()

    assert serve(cluster, *others) == {b"bob"}
    assert_refused(odd, OTHER_SEED)


@pytest.mark.long
def test_empty_members_yield_to_a_restored_one_until_they_are_restored(cluster: Cluster) -> None:
    first, *missed = cluster.members
    restore(cluster, first)
    first.spawn()
    for member in missed:
        wipe(member)
        member.spawn()
        assert_refused(member, OTHER_SEED)

    restore(cluster, *missed)

    assert first.running
    assert serve(cluster, *cluster.members) == {b"alice"}


@pytest.mark.long
def test_two_restores_of_one_backup_are_two_histories(cluster: Cluster) -> None:
    *others, odd = cluster.members
    restore(cluster, *cluster.members)
    assert serve(cluster, *cluster.members) == {b"alice"}
    cluster.client(odd).put(b"owner", b"carol")
    cluster.stop()
    restore(cluster, *others)

    odd.spawn()

    assert serve(cluster, *others) == {b"alice"}
    assert_refused(odd, "have different histories")


@pytest.mark.long
def test_a_cluster_that_is_founded_again_refuses_a_member_of_the_first(cluster: Cluster) -> None:
    *others, odd = cluster.members
    for member in others:
        wipe(member)
    assert serve(cluster, *others) == {None}

    odd.spawn()

    assert_refused(odd, OTHER_NONCE)


@pytest.mark.long
def test_a_restore_without_wal_dir_is_not_combined_with_the_old_raft_log(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=[f"--wal-dir={tmp_path / 'wal'}"]) as cluster:
        (member,) = cluster.members
        save(cluster)
        restore(cluster, member)

        member.spawn()

        assert exit_code(member) == STORAGE_EXIT_CODE
        assert "--wal-dir has another" in member.log


@pytest.mark.long
def test_the_joiner_of_a_forced_copy_joins_the_copy(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, flags=MANAGED) as cluster:
        (original,) = cluster.members
        copy = newcomer(cluster, "copy", original)
        joiner = newcomer(cluster, "joiner", copy)
        original.terminate()
        shutil.copytree(original.data_dir, copy.data_dir, symlinks=True)
        copy.flags = [*MANAGED, "--force-new-cluster"]
        cluster.members = [copy, joiner]

        with original:
            assert serve(cluster, copy, joiner) == {None}  # healthy only once it is promoted
            assert sorted(ids(cluster)) == ["copy", "joiner"]
            assert original.serves()

        assert read_origin(joiner.data_dir) == read_origin(copy.data_dir)
        assert conflict(read_origin(copy.data_dir), read_origin(original.data_dir)) == FORKED
