"""Tracks whether this member has clients, and so must be kept up to date without delay.

To save CPU time, a follower without clients receives and applies entries a little later, in larger
batches (delay_policy.py, apply_queue.py). A follower with clients must not lag in this way.

A member counts as having clients if one of its gateways has an open client connection, or has
recently proposed or read. The leader cannot see a client that only holds a connection, such as a
watcher. A follower with clients therefore sends the leader a periodic ReadIndex request, whose only
purpose is to signal that it has clients.
"""

from __future__ import annotations

from typing import Final

from trouped.actors.shared.gateway_state import gateway_states
from trouped.transport.shm.table import SharedTable

PRESENT_SECONDS: Final = 1.0
ASK_SECONDS: Final = 0.5  # the leader remembers each signal twice as long (CLIENTS_SECONDS)
CONTEXT: Final = b"clients"  # marks a ReadIndex that only signals the presence of clients


class ClientActivity:
    """Remembers when this member last had a client. The caller supplies the time."""

    def __init__(self, shm: SharedTable) -> None:
        self._gateways = gateway_states(shm)
        self._until = self._asked = 0.0

    def note(self, now: float) -> None:
        """Record that a gateway has sent a request for a client."""
        self._until = now + PRESENT_SECONDS

    def poll(self, now: float) -> None:
        """Record client activity if any gateway has an open client connection.

        Called once per heartbeat interval.
        """
        if any(gateway.connections for gateway in self._gateways):
            self.note(now)

    def present(self, now: float) -> bool:
        """Return whether clients may be waiting for this member to apply entries."""
        return now < self._until

    def ask_due(self, now: float) -> bool:
        """Return whether it is time to tell the leader again that this member has clients.

        Returns True at most once per ASK_SECONDS.
        """
        due = self.present(now) and now >= self._asked + ASK_SECONDS
        if due:
            self._asked = now
        return due
