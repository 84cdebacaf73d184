"""The batching policy of the request path. It has two rules, and depends on no CPU count or speed.

A message costs every actor on its path about the same, however many requests it carries.

1. **One batch is in flight at a time**, as in Nagle's algorithm. A gateway's proposals, a gateway's
   reads, and a leader's replication and ReadIndex rounds each wait for the batch before them, and
   then leave together. The busier the cluster, the more each batch carries. Clients that were just
   answered tend to send their next requests at once, so a batch also waits briefly until most
   of them are back. A single client never waits.
2. **Work for which no client waits is lazy.** It goes along with the next urgent message, or is
   done after LAZY_SECONDS. This applies to the followers that a quorum does not need
   (raft_node/batching/replication.py), and to applying entries on a member without clients
   (raft_node/apply_queue.py).
"""

from __future__ import annotations

from math import inf
from typing import Final

HOLD_SECONDS: Final = 0.02
"""The longest wait under rule 1. A batch that takes longer is far away or lost, not just busy."""
LAZY_SECONDS: Final = 0.02
"""The longest wait under rule 2."""
CLIENTS_MIN: Final = 3
"""A batch waits for no fewer clients. Two often wait for each other instead, as at a lock."""
EXPECTED_SHARE: Final = 0.75
"""The share of its recent clients for which a batch waits. Some move on to another member."""
GATEWAY_PATIENCE: Final = 0.25
"""How long a gateway waits for clients to come back, as a multiple of its last response time."""
LEADER_PATIENCE: Final = 3.0
"""The same for a leader, as a multiple of its last round, which is a small part of their cycle."""


class BatchWindow:
    """Applies rule 1 to one kind of request. The caller supplies the time."""

    __slots__ = ("_expected", "_expected_until", "_patience", "_sent_at", "unanswered")

    def __init__(self, patience: float = GATEWAY_PATIENCE) -> None:
        self._patience = patience
        self._sent_at = self._expected_until = -inf
        self._expected = 0.0
        self.unanswered = 0
        """The requests that have left since no batch was in flight."""

    def pause(self, waiting: int, now: float, *, in_flight: bool) -> float:
        """Return the seconds that `waiting` requests should wait, or 0.0 if they are to leave now.

        `in_flight` says whether an earlier batch is unanswered. Call this at the end of each loop
        iteration while requests are waiting or unanswered, and when the returned time has passed.
        """
        if self.unanswered and not in_flight:
            clients, self.unanswered = self.unanswered + waiting, 0
            self._expected = EXPECTED_SHARE * clients if clients >= CLIENTS_MIN else 0.0
            self._expected_until = now + min(HOLD_SECONDS, self._patience * (now - self._sent_at))
        if not waiting:
            return 0.0
        if in_flight:
            until = self._sent_at + HOLD_SECONDS
        else:
            until = self._expected_until if waiting < self._expected else now
        if now < until:
            return until - now
        self._sent_at = now
        self.unanswered += waiting
        return 0.0
