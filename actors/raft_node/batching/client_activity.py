"""Tracks whether this member has clients, and so must be kept up to date without delay.

A follower without clients may receive and apply entries a little later, in larger batches
(delay_policy.py, apply_queue.py). A member has clients if any client is connected, a watcher for
example, or has proposed or read recently. It lets the leader know by sending ReadIndex requests.
"""

from __future__ import annotations

from typing import Final

from trouped.actors.shared.gateway_state import gateway_states
from trouped.transport.shm.table import SharedTable

PRESENT_SECONDS: Final = 1.0
ASK_SECONDS: Final = 0.5  # half of delay_policy.CLIENTS_SECONDS, for which the leader remembers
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
        """Check whether any gateway has a connection. Called once per heartbeat interval."""
        if any(gateway.connections for gateway in self._gateways):
            self.note(now)

    def present(self, now: float) -> bool:
        """Return whether clients may be waiting for this member to apply entries."""
        return now < self._until

    def ask_due(self, now: float) -> bool:
        """Return whether to signal clients to the leader now; at most once per ASK_SECONDS."""
        due = self.present(now) and now >= self._asked + ASK_SECONDS
        if due:
            self._asked = now
        return due
