"""Chooses the followers that a leader contacts first: the fastest that suffice for a quorum.

The leader keeps one `FastQuorum` for appends and one for the heartbeats that confirm reads, because
only appends wait for a follower's disk. Both kinds of request have a *position* that a follower
acknowledges: an index in the Raft log, or the sequence number of a read.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

from trouped.base.records import slotted

SHARED_DISCOUNT: Final = 0.5
"""A follower that is contacted anyway counts as this much faster, since it costs no message."""
SMOOTHING: Final = 0.25
"""The weight of a new measurement in a follower's average response time."""
MEASURED_SECONDS_MAX: Final = 1.0
"""Longer response times count as this long, so that an outage is soon forgotten."""


@slotted
class _Timing:
    """A follower's average response time, and the request that is being timed, if any."""

    seconds: float = 0.0
    position: int = 0
    sent_at: float = 0.0


class FastQuorum:
    """Measures the followers' response times, and selects the fastest. The caller has the clock."""

    __slots__ = ("_acknowledged", "_timings")

    def __init__(self, acknowledged: Callable[[int], int]) -> None:
        """`acknowledged(member)` returns the highest position that a member has acknowledged."""
        self._acknowledged = acknowledged
        self._timings: dict[int, _Timing] = {}

    def reset(self, members: Iterable[int]) -> None:
        """Forget all measurements, and start to time these members."""
        self._timings = {member: _Timing() for member in members}

    def sent(self, member: int, position: int, now: float) -> None:
        """Record a request to a member. It is timed unless an earlier one is still unanswered."""
        timing = self._timings[member]
        if not timing.position:
            timing.position, timing.sent_at = position, now

    def responded(self, member: int, now: float) -> None:
        """Record that a member has sent a response, which may answer the timed request."""
        timing = self._timings.get(member)
        if timing is not None and 0 < timing.position <= self._acknowledged(member):
            timing.position = 0
            took = min(now - timing.sent_at, MEASURED_SECONDS_MAX)
            timing.seconds += SMOOTHING * (took - timing.seconds)

    def select(
        self, voters: Iterable[int], count: int, contacted: Collection[int], now: float
    ) -> list[int]:
        """Return the `count` voters that are expected to respond first.

        `contacted` are the members that receive the request in any case. A member that has not
        answered its timed request is at least as slow as that request is old.
        """
        ranked = []
        for member in voters:
            timing = self._timings[member]
            seconds = timing.seconds
            if timing.position and now - timing.sent_at > seconds:
                seconds = now - timing.sent_at
            ranked.append((seconds * SHARED_DISCOUNT if member in contacted else seconds, member))
        ranked.sort()
        return [member for _, member in ranked[:count]]
