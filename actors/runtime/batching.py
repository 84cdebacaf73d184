"""The batching policy of the request path. It has two rules, and depends on no CPU count or speed.

A message costs every actor on its path about the same, however many requests it carries.

1. **One batch is in flight at a time**, as in Nagle's algorithm. A gateway's proposals, a gateway's
   reads, and a leader's replication and ReadIndex rounds each wait for the batch before them, and
   then leave together. The busier the cluster, the more each batch carries. Clients that were just
   answered tend to send their next requests at once, so a gateway also waits for as many requests
   as it has answered, for at most half of the last response time. A single client never waits.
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


class BatchWindow:
    """Applies rule 1 to one kind of request. The caller supplies the time."""

    __slots__ = ("_expected", "_expected_until", "_sent_at")

    def __init__(self) -> None:
        self._sent_at = -inf
        self._expected = 0  # requests answered since the last batch was sent
        self._expected_until: float | None = -inf  # None until `pause` has seen the answers

    def answered(self, count: int) -> None:
        """Record that `count` clients were answered, so as many new requests are expected."""
        self._expected += count
        self._expected_until = None

    def pause(self, waiting: int, now: float, *, in_flight: bool) -> float:
        """Return the seconds that `waiting` requests should wait, or 0.0 if they are to leave now.

        `in_flight` says whether an earlier batch is unanswered. Call this at the end of each loop
        iteration, and again when the returned time has passed.
        """
        if self._expected_until is None:
            self._expected_until = now + min(HOLD_SECONDS, (now - self._sent_at) / 2)
        if not waiting:
            return 0.0
        if in_flight:
            until = self._sent_at + HOLD_SECONDS
        else:
            until = self._expected_until if waiting < self._expected else now
        if now < until:
            return until - now
        self._sent_at, self._expected = now, 0
        return 0.0
