"""The continuous backup keeps the keys of the v2 API."""

import pytest

from trouped.kv.machine import Machine
from trouped.kv.v2.request import Verb
from trouped.storage.archive import v2
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.snapshots import list_snapshots
from trouped.storage.db.store import SqliteStore
from trouped.storage.db.v2_tree import tree_rows


def test_segments_hold_each_change(world, cluster):
    points = {}
    for request in (
        {"path": b"/dir/a"},
        {"path": b"/dir/b", "expires": 5},
        {"verb": Verb.SYNC, "now": 6},
        {"path": b"/queue", "verb": Verb.CREATE_IN_ORDER},
        {"path": b"/dir", "verb": Verb.DELETE, "recursive": True},
    ):
        revision = cluster.put()
        cluster.write_v2(**request)
        points[revision] = cluster.state
    world.run(2)
    cluster.write_v2(b"/alone")
    world.run(2)

    assert len(list_snapshots(cluster.store)) == 1
    assert world.restored(cluster.store) == cluster.state
    del points[cluster.revision]
    assert {one: world.restored(cluster.store, revision=one) for one in points} == points


def test_changes_that_the_journal_has_dropped_get_a_snapshot(world, cluster, monkeypatch):
    monkeypatch.setattr(v2, "JOURNAL_BYTES", 100)
    revision, said = cluster.put(), []
    for _ in range(10):
        cluster.write_v2()
    cluster.put()
    world.run(3)

    assert world.restored(cluster.store, said.append) == cluster.state
    assert not any("warning" in line for line in said)
    assert len(list_chains(cluster.store)) == 1
    world.restored(cluster.store, said.append, revision=revision)
    assert any("v2 keys may be missing" in line for line in said)
    with pytest.raises(ArchiveError, match="--allow-missing-v2-keys"):
        world.restored(cluster.store, revision=revision, needs_v2_keys=True)


def test_changes_that_were_applied_without_the_journal_get_a_snapshot(world, cluster, monkeypatch):
    member = cluster.leader
    cluster.write_v2()
    world.run(2)
    with monkeypatch.context() as patch:
        patch.setattr(type(member.database), "v2_rows", SqliteStore.v2_rows)
        member.machine = Machine(member.database)
        cluster.write_v2(b"/unrecorded")
    member.restart()
    cluster.write_v2(b"/later")
    world.run(3)

    assert world.restored(cluster.store) == cluster.state


def raise_v2_index(member):
    """Restart a member with the tree that a restore or a forced start leaves."""
    member.database.begin()
    tree_rows(member.database).save(1_000_000_000, [])
    member.database.commit()
    member.restart()


@pytest.mark.parametrize("has_v2_keys", [False, True])
def test_restored_member_takes_over_with_a_snapshot_only_for_v2_keys(world, cluster, has_v2_keys):
    member = cluster.leader
    if has_v2_keys:
        cluster.write_v2()
    raise_v2_index(member)
    world.run(3)
    before = len(list_snapshots(cluster.store))

    member.restart()
    cluster.put()
    world.run(3)

    assert len(list_snapshots(cluster.store)) == before + has_v2_keys


def test_forced_start_without_v2_keys_leaves_no_warning(world, cluster):
    member, revision, said = cluster.leader, cluster.put(), []
    cluster.put()
    raise_v2_index(member)
    world.run(3)

    world.restored(cluster.store, said.append, revision=revision)
    assert not any("warning" in line for line in said)
    assert len(list_snapshots(cluster.store)) == 1
