"""The real raft node, instrumented so that the invariant checks see its writes and sends."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from tests.sim.invariants import require
from trouped.actors.raft_node.actor import RaftNode
from trouped.actors.raft_node.log import DurableLog
from trouped.actors.raft_node.peer_sender import PeerSender
from trouped.raft.messages import PeerMessage
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry, HardState, Snapshot


class SimRaftNode(RaftNode):
    """A RaftNode that knows its simulated member."""

    _node: RawNode

    def __init__(self, context: Any) -> None:
        super().__init__(context)
        self.member = context.process.member

    @property
    def core(self) -> RawNode:
        """The Raft core. It does not exist before `on_start`."""
        return self._node


class SimPeerSender(PeerSender):
    """A PeerSender that checks the invariants on every message that is sent to a peer."""

    _actor: SimRaftNode

    def send(self, messages: Sequence[PeerMessage]) -> None:
        """Check the messages, and then send them."""
        member = self._actor.member
        for message in messages:
            member.cluster.invariants.sending(member, self._actor, message)
        super().send(messages)


class SimDurableLog(DurableLog):
    """A DurableLog that checks the invariants before every write."""

    _actor: SimRaftNode

    def write(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Check the entries, and then write them."""
        member = self._actor.member
        member.cluster.invariants.writing(member, self._log, entries)
        super().write(entries, hard_state)

    def install(self, snapshot: Snapshot) -> None:
        """Record the snapshot, and let the nemesis strike at that point."""
        super().install(snapshot)
        member, index = self._actor.member, snapshot.metadata.index
        require(self.wal._covered() == index, f"{member} installed snapshot {index} unsynced")
        member.world.point("snapshot recorded", member)
