"""--force-new-cluster: turns a survivor of a permanent quorum loss into a single-member cluster.

Before any actor starts, the removal of all other members is written to the Raft log as committed.
All existing entries are kept. Some of them may never have been acknowledged, but they include every
acknowledged write that reached this member.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgpack

from trouped.kv.cluster import Member, MemberChange, encode_member_change
from trouped.raft.conf_change import ConfChange, ConfChangeType, as_v2, decode, encode
from trouped.raft.state import ConfState, Entry, EntryType, HardState
from trouped.storage.db.database import exists
from trouped.storage.fs.factory import default_files
from trouped.storage.fs.files import scaled
from trouped.storage.read.reader import Reader
from trouped.storage.wal.log import SEGMENT_BYTES, Wal


class NotAMemberError(Exception):
    """The member's own data shows that it was removed from its cluster, or has not joined yet."""

    def __init__(self, member_id: int) -> None:
        super().__init__(f"member {member_id:x} is not in the cluster that its data describes")


def force_new_cluster(log: Path, database: Path) -> list[int]:
    """Remove all other members from the cluster, and return their ids.

    No other process may have the Raft log open. Raises NotAMemberError, or any error from opening
    the Raft log or the database; nothing has been written in that case.
    """
    applied_index, conf_state = 0, ConfState()
    if exists(database):
        reader = Reader(database)
        with reader.view() as view:
            applied_index, conf_state = view.applied_index, view.conf_state
        reader.close()
    wal, replay = Wal.open(log, default_files(), segment_bytes=scaled(SEGMENT_BYTES))
    try:
        if replay.snapshot.index > applied_index:  # the snapshot is not installed yet
            applied_index, conf_state = replay.snapshot.index, replay.snapshot.conf_state
        own, _ = msgpack.unpackb(replay.metadata)
        later = wal.entries(applied_index + 1, wal.last_index + 1)
        voters, learners = members_after(conf_state, later)
        if own not in voters | learners:  # removing the others would leave no member
            raise NotAMemberError(own)
        state = wal.hard_state
        changes = changes_to(own, voters, learners)
        first = wal.last_index + 1
        entries = [
            Entry(term=state.term, index=index, data=data, type=kind)
            for index, (kind, data) in enumerate(map(_encoded, changes), start=first)
        ]
        if entries:
            commit = entries[-1].index
            wal.append(entries, HardState(term=state.term, vote=state.vote, commit=commit))
        return sorted((voters | learners) - {own})
    finally:
        wal.close()


def members_after(conf_state: ConfState, entries: Sequence[Entry]) -> tuple[set[int], set[int]]:
    """Return the voters and learners after the configuration changes among `entries`."""
    voters = {*conf_state.voters, *conf_state.voters_outgoing}
    learners = {*conf_state.learners, *conf_state.learners_next} - voters
    for entry in entries:
        if entry.type == EntryType.NORMAL:
            continue
        for change in as_v2(decode(entry.type, entry.data)).changes:
            if change.type == ConfChangeType.UPDATE_NODE:
                continue
            voters.discard(change.node_id)
            learners.discard(change.node_id)
            if change.type == ConfChangeType.ADD_NODE:
                voters.add(change.node_id)
            elif change.type == ConfChangeType.ADD_LEARNER_NODE:
                learners.add(change.node_id)
    return voters, learners


def changes_to(own: int, voters: set[int], learners: set[int]) -> list[MemberChange]:
    """Return the changes that leave member `own` as the only member, and a voter."""
    promotion = [MemberChange("promote", Member(own))] if own in learners else []
    others = sorted((voters | learners) - {own})
    return promotion + [MemberChange("remove", Member(other)) for other in others]


def _encoded(change: MemberChange) -> tuple[EntryType, bytes]:
    kind = ConfChangeType.REMOVE_NODE if change.kind == "remove" else ConfChangeType.ADD_NODE
    return encode(ConfChange(kind, change.member.id, encode_member_change(change)))
