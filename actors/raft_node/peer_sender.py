"""Sends Raft messages to peers, over a direct connection or else through the transport."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from trouped.actors.messages import PeerMessages, PeersChanged
from trouped.actors.raft_node.batching.outbox import Outbox
from trouped.actors.raft_node.batching.preferred_quorum import PreferredQuorum
from trouped.actors.runtime.base import Actor
from trouped.raft.raw_node import RawNode

if TYPE_CHECKING:
    from trouped.actors.raft_node.peer_connections import PeerConnections


class PeerSender:
    """Holds the queue of outgoing Raft messages (the outbox), and routes each message.

    A message takes a direct connection to its peer if there is one, and the transport otherwise.
    """

    def __init__(self, actor: Actor, node: RawNode, heartbeat_seconds: float) -> None:
        self._actor = actor
        self._node = node
        self.outbox = Outbox(self._send, PreferredQuorum(node, node.raft.id), heartbeat_seconds)
        self.connections: PeerConnections | None = None
        """The direct connections. None until the transport has sent the peers' addresses."""

    def flush(self) -> None:
        """Send the queued Raft messages that are due, and schedule a wake-up for delayed ones."""
        dropped, again = self.outbox.flush(time.monotonic())
        for member in dropped:
            self.transport_failed(member)
        self._actor.actor_inbox.wake_at(again)

    def transport_failed(self, member: int) -> None:
        """Report a peer to Raft as unreachable, unless direct connections still reach it."""
        if self.connections is None or not self.connections.reaches(member):
            self._node.report_unreachable(member)

    def membership_changed(self, index: int) -> None:
        """Notify the transport that the set of peers changed at `index`."""
        self._send_to_transport(PeersChanged(index), 0)

    def _send(self, messages: PeerMessages, _: int) -> bool:
        if self.connections is not None:
            sent, messages = self.connections.send(messages)
            if sent.to:
                self._actor.links.note_sent("transport", sent, len(sent.to))
            if not messages.to:
                return True
        return self._send_to_transport(messages, len(messages.to))

    def _send_to_transport(self, message: PeerMessages | PeersChanged, items: int) -> bool:
        actor = self._actor
        return actor.links.is_open("transport") and actor.send("transport", message, items)
