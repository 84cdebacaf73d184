"""The entries that --force-new-cluster writes to the Raft log."""

from __future__ import annotations

from pathlib import Path

import msgpack
import pytest

from trouped.actors.raft_node.force_new_cluster import changes_to, members_after, stopped_member
from trouped.kv.cluster import Member, MemberChange, encode_member_change
from trouped.raft.conf_change import ConfChange, ConfChangeType, encode
from trouped.raft.state import ConfState, Entry, EntryType, HardState
from trouped.storage.fs.files import OsFiles
from trouped.storage.wal.log import Wal

ADD, REMOVE = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE


def make_log(
    folder: Path, own: int, changes: list[tuple[ConfChangeType, int]], uncommitted: int = 0
) -> None:
    """Write a member's Raft log, none of which has been applied yet."""
    entries = []
    for index, (kind, member) in enumerate(changes, start=1):
        facts = Member(member, f"m{member}", (f"u{member}",))
        context = encode_member_change(MemberChange("add" if kind == ADD else "remove", facts))
        entry_type, data = encode(ConfChange(kind, member, context))
        entries.append(Entry(term=1, index=index, data=data, type=entry_type))
    wal = Wal.create(folder, msgpack.packb((own, 0xC1)), OsFiles())
    if entries:
        wal.append(entries, HardState(term=1, vote=0, commit=len(entries) - uncommitted))
    wal.close()


def test_the_members_are_those_after_all_entries() -> None:
    changes = [
        ConfChange(ConfChangeType.ADD_LEARNER_NODE, 4),
        ConfChange(ConfChangeType.REMOVE_NODE, 2),
        ConfChange(ConfChangeType.UPDATE_NODE, 9),
        ConfChange(ConfChangeType.ADD_NODE, 5),
    ]
    entries = [Entry(term=1, index=1, data=b"put")]
    for index, change in enumerate(changes, start=2):
        kind, data = encode(change)
        entries.append(Entry(term=1, index=index, data=data, type=kind))

    assert entries[0].type == EntryType.NORMAL
    assert members_after(ConfState((1, 2, 3), (5,)), entries) == ({1, 3, 5}, {4})


def test_all_others_are_removed_and_a_learner_is_promoted_first() -> None:
    alone = [(change.kind, change.member.id) for change in changes_to(1, {1, 2, 3}, {4})]
    learner = [(change.kind, change.member.id) for change in changes_to(4, {1}, {4})]

    assert alone == [("remove", 2), ("remove", 3), ("remove", 4)]
    assert learner == [("promote", 4), ("remove", 1)]
    assert changes_to(1, {1}, set()) == []


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param([(ADD, 1), (ADD, 2), (ADD, 3), (REMOVE, 1)], id="removed"),
        pytest.param([(ADD, 2), (ADD, 3)], id="joining"),
        pytest.param([], id="invited"),
    ],
)
def test_a_non_member_is_recognised_and_its_log_is_unchanged(
    tmp_path: Path, changes: list[tuple[ConfChangeType, int]]
) -> None:
    make_log(tmp_path / "wal", 1, changes)

    with stopped_member(tmp_path / "wal", tmp_path / "db") as member:
        assert not member.survivor("m1", "").is_member

    wal, _ = Wal.open(tmp_path / "wal", OsFiles())
    assert wal.last_index == len(changes)
    wal.close()


def test_a_member_writes_the_removal_of_the_others(tmp_path: Path) -> None:
    make_log(tmp_path / "wal", 1, [(ADD, 1), (ADD, 2), (ADD, 3)])

    with stopped_member(tmp_path / "wal", tmp_path / "db") as member:
        survivor = member.survivor("m1", "")
        assert member.force_new_cluster() == [2, 3]

    assert (survivor.log_end, survivor.members[3].peer_urls) == ((1, 3), ("u3",))
    wal, _ = Wal.open(tmp_path / "wal", OsFiles())
    assert members_after(ConfState(), wal.entries(1, wal.last_index + 1)) == ({1}, set())
    assert wal.hard_state.commit == wal.last_index == 5
    wal.close()


def test_an_uncommitted_removal_of_the_last_peer_is_committed(tmp_path: Path) -> None:
    make_log(tmp_path / "wal", 1, [(ADD, 1), (ADD, 2), (REMOVE, 2)], uncommitted=1)

    with stopped_member(tmp_path / "wal", tmp_path / "db") as member:
        member.force_new_cluster()

    wal, _ = Wal.open(tmp_path / "wal", OsFiles())
    assert wal.hard_state.commit == 3
    wal.close()
