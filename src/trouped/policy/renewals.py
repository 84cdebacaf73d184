"""Decides which lease renewals a gateway may hold back for a batch, and which it must refuse.

A renewal wakes up to five processes, which costs far more than the work that they then do. Most
renewals are periodic: the client sends the next a third of the TTL after the last answer, and
nothing waits for it. Only those are held, and they leave with at least half of the TTL to spare.

A renewal counts as periodic if its stream has renewed the same lease before, and has been quiet
since the answer. The first renewal of a stream is thus never held, and neither are those of a
client that sends one after the other.

The lease may have been revoked and granted again with a shorter TTL, which a member that is behind
has not seen. A gateway therefore holds renewals only shortly after a linearizable read. A grant
that this read has missed came after it, and lasts for at least the minimum TTL.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from trouped.policy.reconfiguration import quorum

HOLD_SECONDS: Final = 0.25
QUIET_SECONDS: Final = 1.0


@dataclass(slots=True)
class Renewal:
    """A stream's last renewal. Once it is answered, the lease lasts until `received_at + ttl`."""

    lease: int
    received_at: float
    answered_at: float = 0.0
    ttl: int = 0
    """0 until the lessor has renewed the lease."""
    looked_up: tuple[int | None, int] = (None, 0)
    """`Freshness.leases_sum` when the database was last asked for the TTL, and its answer."""


def may_hold(last: Renewal, lease: int, now: float) -> bool:
    """Return whether the renewal that follows `last` on its stream may wait for HOLD_SECONDS."""
    is_periodic = lease == last.lease and now >= last.answered_at + QUIET_SECONDS
    return is_periodic and now + HOLD_SECONDS <= last.received_at + last.ttl / 2


@dataclass(slots=True)
class Freshness:
    """How recently a gateway's database was known to have every grant."""

    min_ttl: int
    asked_at: float = -inf
    """When the last linearizable read began."""
    confirmed_at: float = -inf
    """When the last linearizable read that was served began."""
    leases_sum: int | None = None
    """The checksum of all leases that this read saw, if known. Every grant changes it."""

    def is_read_due(self, now: float) -> bool:
        """Return whether another read must begin, so that holding need not pause."""
        return now >= self.asked_at + self.min_ttl / 2

    def may_hold(self, now: float) -> bool:
        """Return whether an unseen grant outlasts a hold, and as long again for the delivery."""
        return now + 2 * HOLD_SECONDS <= self.confirmed_at + self.min_ttl


def hold_seconds(now: float) -> float:
    """Return the time until the next batch. A member's gateways send theirs at the same moments."""
    return HOLD_SECONDS - now % HOLD_SECONDS


def may_have_new_leader(voters: int, applied_indexes: Sequence[int], committed_index: int) -> bool:
    """Return whether the other voters may have a leader of which this member has not heard.

    `applied_indexes` are those of the other voters that answer pings. A new leader commits an entry
    at once, so a quorum that has applied nothing unknown has none. Its disks may only be slow, and
    a refused client would then find no better member.
    """
    is_behind = max(applied_indexes, default=0) > committed_index
    return is_behind or 1 + len(applied_indexes) < quorum(voters)
