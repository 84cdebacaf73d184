"""Turns the payloads that peers have sent into validated Raft messages."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import repeat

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
        self._actor = actor
        self._own_ids = repeat(own_id)
        self._reject_log = reject_log
        self._deliver = deliver

    def relayed(self, message: PeerReceived) -> None:
        """Handle payloads that the transport has received."""
        messages = []
        for sender, read in zip(
            message.senders,
            map(read_peer, message.senders, self._own_ids, message.payloads),
            strict=True,
        ):
            if read is None:
                self._reject_log.note(sender, "not a Raft message, or wrong sender or receiver")
            else:
                messages.append(read)
        self._deliver(messages)

    def direct(self, sender: int, lane: int, payloads: list[bytes], size: int) -> None:
        """Handle and record payloads from a direct connection as if the transport had sent them."""
        count = len(payloads)
        body = PeerReceived([sender] * count, [lane] * count, payloads)
        self._actor.links.taken = ("transport", body, count, time.monotonic_ns(), 0, size)
        self._actor.on_receive(body)
