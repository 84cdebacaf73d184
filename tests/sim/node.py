"""The real raft node, instrumented so that the invariant checks see its writes and sends."""

from __future__ import annotations

from typing import Any

from trouped.actors.raft_node.actor import RaftNode
from trouped.actors.raft_node.log_writer import LogWriter
from trouped.raft.messages import MsgStorageAppend, PeerMessage
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Snapshot


class SimRaftNode(RaftNode):
    """A RaftNode that checks the invariants on every message that it queues for a peer."""

    _node: RawNode

    def __init__(self, context: Any) -> None:
        super().__init__(context)
        self.member = context.process.member

    def on_start(self) -> None:
        """Start, and then intercept the outbox. Raft sends nothing before its first tick."""
        super().on_start()
        self._add = self._sender.outbox.add
        self._sender.outbox.add = self._check_and_add  # type: ignore[method-assign]

    @property
    def core(self) -> RawNode:
        """The Raft core. It does not exist before `on_start`."""
        return self._node

    def _check_and_add(self, message: PeerMessage) -> None:
        self.member.cluster.invariants.sending(self.member, self, message)
        self._add(message)


class SimLogWriter(LogWriter):
    """A LogWriter that checks the invariants before every append."""

    _actor: SimRaftNode

    def store(self, append: MsgStorageAppend, *, must_sync: bool) -> None:
        """Check the append, and then store it."""
        member = self._actor.member
        member.cluster.invariants.writing(member, self._actor, append)
        super().store(append, must_sync=must_sync)

    def _install(self, snapshot: Snapshot) -> None:
        super()._install(snapshot)
        member = self._actor.member
        member.world.point("snapshot recorded", member)
