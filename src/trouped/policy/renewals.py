"""Decides which lease renewals a gateway may hold back, so that many share one batch.

A renewal wakes up to five processes, which costs far more than the work that they then do. Most
renewals are periodic: the client sends the next a third of the TTL after the last answer, and
nothing waits for it. Only those are held, and they leave with at least half of the TTL to spare.

A renewal counts as periodic if its stream has renewed the same lease before, and has been quiet
since the answer. The first renewal of a stream is thus never held, and neither are those of a
client that sends one after the other.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

HOLD_SECONDS: Final = 0.25
QUIET_SECONDS: Final = 1.0


@dataclass(slots=True)
class Renewal:
    """A stream's last renewal. Once it is answered, the lease lasts until `received_at + ttl`."""

    lease: int
    received_at: float
    lease_index: int
    """The index of the last change to any lease, when the renewal was received."""
    answered_at: float = 0.0
    ttl: int = 0
    """0 until the lessor has renewed the lease."""


def may_hold(last: Renewal, lease: int, now: float) -> bool:
    """Return whether the renewal that follows `last` on its stream may wait for HOLD_SECONDS."""
    is_periodic = lease == last.lease and now >= last.answered_at + QUIET_SECONDS
    return is_periodic and now + HOLD_SECONDS <= last.received_at + last.ttl / 2


def hold_seconds(now: float) -> float:
    """Return the time until the next batch. A member's gateways send theirs at the same moments."""
    return HOLD_SECONDS - now % HOLD_SECONDS
