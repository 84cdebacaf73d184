"""Sends Raft messages to peers, over a direct connection or else through the transport."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trouped.actors.messages import PeerMessages, PeersChanged
from trouped.actors.peering.codec import encode_peer, lane_of
from trouped.actors.runtime import failpoints
from trouped.actors.runtime.base import Actor
from trouped.raft.messages import MsgApp, MsgHeartbeat, PeerMessage
from trouped.raft.raw_node import RawNode

if TYPE_CHECKING:
    from trouped.actors.raft_node.peer_connections import PeerConnections

_LEADER_MESSAGES: Final = frozenset({MsgApp, MsgHeartbeat})


class PeerSender:
    """Queues outgoing Raft messages, and routes each of them when they are flushed.

    A message takes a direct connection to its peer if there is one, and the transport otherwise.
    """

    def __init__(self, actor: Actor, node: RawNode) -> None:
        self._actor = actor
        self._node = node
        self.outbox: list[PeerMessage] = []
        """The messages for the next flush."""
        self.connections: PeerConnections | None = None
        """The direct connections. None until the transport has sent the peers' addresses."""

    def flush(self) -> None:
        """Send the queued messages. A peer whose messages are dropped is reported to Raft."""
        outbox = self.outbox
        if not outbox:
            return
        leads = not _LEADER_MESSAGES.isdisjoint(map(type, outbox))
        batch = PeerMessages(
            [message.to for message in outbox],
            [*map(lane_of, outbox)],
            [*map(encode_peer, outbox)],
        )
        outbox.clear()
        failpoints.hit("raftBeforeLeaderSend" if leads else "raftBeforeFollowerSend")
        rest = batch if self.connections is None else self.connections.send(batch)
        if rest is not None and not self._send_to_transport(rest, len(rest.to)):
            for member in dict.fromkeys(rest.to):
                self.transport_failed(member)

    def transport_failed(self, member: int) -> None:
        """Report a peer to Raft as unreachable, unless direct connections still reach it."""
        if self.connections is None or not self.connections.reaches(member):
            self._node.report_unreachable(member)

    def membership_changed(self, index: int) -> None:
        """Notify the transport that the set of peers changed at `index`."""
        self._send_to_transport(PeersChanged(index), 0)

    def _send_to_transport(self, message: PeerMessages | PeersChanged, items: int) -> bool:
        actor = self._actor
        return actor.links.is_open("transport") and actor.send("transport", message, items)
