"""Which changes of the members a leader takes.

Raft appends one change at a time, when all before it are applied. So what the leader's database
says then is what the change will meet: what was checked against other members is left out here, and
so is a copy of a request that was carried out. Whoever asked finds out from the database
(member_changes.py). Changes that no client asked for (a cluster's first members) are raft's own
affair.

A leader does not remove itself: it hands leadership over, and the next one is asked again.
"""

from __future__ import annotations

from trouped.actors.raft_node.elections import hand_over
from trouped.actors.shared.peer_status import PeerStatus
from trouped.kv.cluster import check_member_change, decode_member_change
from trouped.kv.errors import EtcdError
from trouped.raft.conf_change import decode
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry
from trouped.storage.read.reader import Reader
from trouped.transport.local.context import ActorContext


class ChangesTaken:
    """See the module docstring. Knows no clock."""

    def __init__(self, node: RawNode, context: ActorContext, peers: PeerStatus) -> None:
        self._node = node
        self._directory = context.data_dir / "member" / "db"
        self._learners_max = context.config.max_learners
        self._peers = peers

    def __call__(self, entry: Entry) -> bool:
        """Tell of a change that is proposed whether it may be appended now."""
        change = decode_member_change(decode(entry.type, entry.data).context)
        if change is None or not change.request:
            return True
        raft = self._node.raft
        if raft.pending_conf_index > raft.log.applied or raft.tracker.config.voters_outgoing:
            return False
        reader = Reader(self._directory)
        try:
            with reader.view() as view:
                members, past = {member.id: member for member in view.members()}, view.past()
        finally:
            reader.close()
        if change.after != past.newest:
            return False
        try:
            check_member_change(members, past, change, self._learners_max)
        except EtcdError:
            return False
        if change.kind == "remove" and change.member.id == raft.id:
            hand_over(self._node, self._peers)
            return False
        return True
