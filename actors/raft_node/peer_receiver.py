"""Turns the payloads that peers have sent into validated Raft messages."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from trouped.actors.messages import PeerReceived
from trouped.actors.peering.codec import read_peer
from trouped.actors.raft_node.reject_log import RejectLog
from trouped.actors.runtime.base import Actor
from trouped.raft.messages import PeerMessage


class PeerReceiver:
    """Decodes payloads from direct connections and from the transport, and drops invalid ones."""

    def __init__(
        self,
        actor: Actor,
        own_id: int,
        reject_log: RejectLog,
        deliver: Callable[[list[PeerMessage]], None],
    ) -> None:
        """`deliver(messages)` is called with the valid messages of each delivery, in order."""
        self._own_id = own_id
        self._reject_log = reject_log
        self._deliver = deliver
        self.direct = partial(actor.observer.peer_received, self._decode)
        """Handles and records (sender, lane, payloads, size) from a direct connection."""

    def relayed(self, message: PeerReceived) -> None:
        """Handle payloads that the transport has received."""
        for sender, payload in zip(message.senders, message.payloads, strict=True):
            self._decode(sender, [payload])

    def _decode(self, sender: int, payloads: list[bytes]) -> None:
        messages = []
        for payload in payloads:
            read = read_peer(sender, self._own_id, payload)
            if read is None:
                self._reject_log.note(sender, "not a Raft message, or wrong sender or receiver")
            else:
                messages.append(read)
        self._deliver(messages)
