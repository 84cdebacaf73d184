"""Tracks what this member's clients wait for, so that a follower hurries only when it matters.

A follower with clients applies committed entries at once (apply_queue.py). A follower with readers
or watchers must also receive entries at once, which its leader decides (replication.py). The leader
sees a reader's ReadIndex requests, but cannot see a watcher. A follower with watchers therefore
sends a periodic ReadIndex request whose only purpose is to show that it has them.
"""

from __future__ import annotations

from typing import Final

from trouped.actors.shared.gateway_state import gateway_states
from trouped.transport.shm.table import SharedTable

FOLLOW_SECONDS: Final = 1.0
"""How long after a request its client is expected to send more."""
CONTEXT: Final = b"clients"  # marks a ReadIndex that only signals the presence of watchers


class ClientActivity:
    """Remembers when this member last had a client. The caller supplies the time."""

    def __init__(self, shm: SharedTable) -> None:
        self._gateways = gateway_states(shm)
        self._signal_at = 0.0
        self.until = 0.0
        """The time until which clients may be waiting for this member to apply entries."""

    def note(self, now: float) -> None:
        """Record that a gateway has sent a request for a client."""
        self.until = now + FOLLOW_SECONDS

    def poll(self, now: float) -> None:
        """Record client activity if any gateway has an open client connection.

        Called once per heartbeat interval.
        """
        if any(gateway.connections for gateway in self._gateways):
            self.note(now)

    def signal_due(self, now: float) -> bool:
        """Return whether it is time to tell the leader again that this member has watchers."""
        due = now >= self._signal_at and any(gateway.follows for gateway in self._gateways)
        if due:
            self._signal_at = now + FOLLOW_SECONDS / 2
        return due
