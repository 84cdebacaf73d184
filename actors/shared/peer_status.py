"""What a member's transport, and its raft node, tell of the others: a slot of words for each."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from trouped.actors.shared.layout import (
    PEER_SLOTS,
    DirectMetric,
    RaftMetric,
)
from trouped.actors.shared.transport_state import TransportState
from trouped.transport.shm.table import Cell, SharedTable


class PeerStatus:
    """See the module docstring. Readable by every process, and while the transport is dead."""

    def __init__(self, shm: SharedTable) -> None:
        self._transport = TransportState(shm)

    def active_since(self) -> dict[int, int]:
        """Return since when (CLOCK_MONOTONIC, ns) each other member answers; 0: it does not."""
        return {peer.id: peer.active_since_ns for peer in self._transport.peers()}

    def longest_active(self, members: Collection[int]) -> int:
        """Return which of these members has answered for longest; 0 if none of them answers."""
        since = self.active_since()
        return min(filter(since.get, members), key=lambda member: since[member], default=0)

    def index_of(self, member: int) -> int:
        """Return the applied index of another member as it told last; 0 while it is silent."""
        indexes = {peer.id: peer.applied_index for peer in self._transport.peers()}
        return indexes.get(member, 0)

    def longest_round_trip(self) -> float:
        """Return the seconds to the farthest peer and back, as the transport has measured it."""
        return max((peer.round_trip_ns for peer in self._transport.peers()), default=0) / 1e9


class DirectStatus:
    """What the raft node tells of its own connections (raft_node/direct.py), for the transport.

    These are counters: the transport adds them to its own, for display only.
    Bytes and drops count from when this was made: so do the transport's own.
    """

    def __init__(self, shm: SharedTable) -> None:
        self._shm_slots = shm.slots
        self._first = shm.block("raft-node") + Cell.METRICS + RaftMetric.DIRECT
        self._before = {slot[DirectMetric.ID]: slot for slot in self._slots()}
        self._seen = dict(self._before)
        self._totals = [0] * len(DirectMetric)

    def _slots(self) -> Iterator[list[int]]:
        size = len(DirectMetric)
        for slot in range(self._first, self._first + PEER_SLOTS * size, size):
            if self._shm_slots[slot + DirectMetric.ID]:
                yield self._shm_slots[slot : slot + size].tolist()

    def of(self, member: int) -> list[int]:
        """Return the words of a member's connections, by DirectMetric; zeros if there were none."""
        for slot in self._slots():
            if slot[DirectMetric.ID] == member:
                if member in self._before:
                    for word in _COUNTERS:
                        slot[word] = max(0, slot[word] - self._before[member][word])
                return slot
        return [0] * len(DirectMetric)

    def totals(self) -> list[int]:
        """Return the counters of all members together, by DirectMetric; former members too."""
        now = {slot[DirectMetric.ID]: slot for slot in self._slots()}
        for member, slot in now.items():
            seen = self._seen.get(member)
            for word in _COUNTERS:
                self._totals[word] += max(0, slot[word] - (seen[word] if seen else 0))
        self._seen = now
        return self._totals


_COUNTERS: Final = (
    DirectMetric.SENT_BYTES,
    DirectMetric.RECEIVED_BYTES,
    DirectMetric.DROPPED,
    DirectMetric.FAILURES,
)
