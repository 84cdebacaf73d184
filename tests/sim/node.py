"""The real raft node, instrumented so that the invariant checks see its writes and sends."""

from __future__ import annotations

from typing import Any

from trouped.actors.raft_node.actor import RaftNode
from trouped.actors.raft_node.log_writer import LogWriter
from trouped.raft.messages import MsgStorageAppend, PeerMessage
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Snapshot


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


class _CheckedOutbox(list):
    def __init__(self, actor: SimRaftNode) -> None:
        self._actor = actor

    def append(self, message: PeerMessage) -> None:
        member = self._actor.member
        member.cluster.invariants.sending(member, self._actor, message)
        super().append(message)


class SimLogWriter(LogWriter):
    """A LogWriter that checks the invariants on every append, and every message for a peer."""

    _actor: SimRaftNode

    def __init__(self, actor: SimRaftNode, **parts: Any) -> None:
        super().__init__(actor, **parts)
        self.outbox = _CheckedOutbox(actor)

    def store(self, append: MsgStorageAppend, *, must_sync: bool) -> None:
        """Check the append, and then store it."""
        member = self._actor.member
        member.cluster.invariants.writing(member, self._actor, append)
        super().store(append, must_sync=must_sync)

    def _install(self, snapshot: Snapshot) -> None:
        super()._install(snapshot)
        member = self._actor.member
        member.world.point("snapshot recorded", member)
