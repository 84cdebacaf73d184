"""Counters: what each kind of actor counts in its block of the board.

Other processes read them only for display. A value that another process decides by is coordination
state, and belongs in actors/shared/.

One writer per word, so whichever gateway is asked can answer `/metrics` for the whole member, and
the figures of a dead actor stay readable. Words restart at zero with the board, not with an actor.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from math import inf
from typing import Final

from trouped.transport.shm.int_constants import IntConstants
from trouped.transport.shm.table import Cell, SharedTable


class RaftMetric(IntConstants):
    """Words of the raft node. Gauges first, then counters, then the histograms of the disk."""

    LAST_INDEX = 3
    LEADER_CHANGES = 5
    PROPOSALS_FAILED = 6
    WAL_ENTRIES = 7
    REQUESTS = 9
    SNAPSHOT_INDEX = 10
    READ_INDEXES = 11
    VOTERS = 12
    PROPOSALS_PENDING = 13
    PEER_MESSAGES_REFUSED = 20
    HEARTBEATS_LATE = 23
    FSYNC = 32
    WAL_WRITE = 48
    DIRECT = 64  # PEER_SLOTS times DirectMetric


class ApplierMetric(IntConstants):
    """Words of the applier."""

    COMPACT_REVISION = 2
    PUTS = 3
    DELETES = 4
    TXNS = 5
    DB_BYTES = 7
    DB_IN_USE_BYTES = 8
    WAL_FRAMES = 9
    PRUNED_KEYS = 10
    APPLIED_TERM = 12
    INSTALLS = 15
    LEASES_GRANTED = 17
    LEASES_REVOKED = 18
    INSTALLING = 19
    SLOW_APPLIES = 20
    PUT_BYTES = 22
    COMMIT = 32
    V2_COUNTS = 48  # 13 words: requests of the v2 API, in the order of kv.v2.tree.COUNTED
    LEASE_TTL = 64  # lease.py
    TIMES = 128  # Timings by op, see apply.py


class GatewayMetric(IntConstants):
    """Words of a gateway."""

    PENDING = 1
    RECEIVED_BYTES = 2
    SENT_BYTES = 3
    HEALTH_SUCCESS = 4
    HEALTH_FAILURES = 5
    SLOW_READ_INDEXES = 6
    REPROPOSED = 7
    EXPIRED = 9  # requests given up because their time was over
    SCANS = 12  # reads in slices under way
    SCRAPES = 13  # of /metrics
    CONTAINED_EXCEPTIONS = 15  # see net/containment.py
    WATCHERS = 16
    WATCH_STREAMS = 17
    SLOW_WATCHERS = 18
    WATCH_EVENTS = 19
    READ_INDEXES_FAILED = 21
    V2_GETS = 24  # of keys by the v2 API
    V2_GETS_FAILED = 25
    V2_WATCHERS = 26
    V2_GETS_RECURSIVE = 27  # of both kinds
    V2_WATCHES = 28  # ever asked for
    CLIENT_REQUESTS = 40  # pairs, see client_versions.py
    CALLS = 64  # pairs, see grpc_counts.py
    REQUEST_TIMES = 512  # these three are Timings, see request.py
    RANGE_TIMES = 1024
    HANDLING_TIMES = 1088
    HASH_REV = 1856  # these two are a Timing each
    HASH = 1880
    CHECKS = 1904  # see health_counts.py


class TransportMetric(IntConstants):
    """Words of the transport. PEERS are gauges of living links; what is before counts on."""

    SENT_BYTES = 2
    RECEIVED_BYTES = 3
    DROPPED = 4  # payloads that found no room or waited too long
    LOST_FRAMES = 5  # gaps seen in what came from peers
    INBOUND_CLOSED = 6  # connections of others that ended, as those that sent too big a frame
    UNDELIVERED = 7  # payloads that came and whose actor had no open stream
    REJECTED = 16  # one word for each transport.peers.frame.Reason
    PEERS = 32  # PEER_SLOTS times PeerMetric
    ROUND_TRIPS = 256  # Timings by peer, see peer.py
    PEER_NAMES = 640  # PEER_SLOTS times PEER_NAME_SLOTS, in the order of PEERS


class PeerMetric(IntConstants):
    """Words of one peer within TransportMetric.PEERS; ID 0 is an empty slot."""

    ID = 0
    ACTIVE_SINCE_NS = 1  # CLOCK_MONOTONIC; 0 while it does not answer
    ROUND_TRIP_NS = 2
    SENT_BYTES = 3
    RECEIVED_BYTES = 4
    FAILURES = 5
    DROPPED = 6
    VERSION = 7
    APPLIED_INDEX = 8
    DISCONNECTED = 9  # how often it has stopped to answer


class DirectMetric(IntConstants):
    """Words of the raft node's own connections with one peer; ID 0 is an empty slot."""

    ID = 0
    OUTBOUND = 1  # connections that stand
    INBOUND = 2
    SENT_BYTES = 3
    RECEIVED_BYTES = 4
    DROPPED = 5
    FAILURES = 6
    SENT = 7  # times that something was sent, on whichever lane
    SENT_ITEMS = 8
    HANDLED = 9
    HANDLED_ITEMS = 10


PEER_SLOTS: Final = 16
PEER_NAME_SLOTS: Final = 8
"""So much of another member's name is on the board, in UTF-8."""


class LessorMetric(IntConstants):
    """Words of the lessor."""

    LEASES = 0  # clocks; 0 while not primary
    PRIMARY = 1
    RENEWED = 2
    EXPIRED = 3
    FORWARDED = 4
    REFUSED = 5  # payloads of other members that could not be read


class CompactorMetric(IntConstants):
    """Words of the compactor."""

    LAST_SECONDS = 0  # Unix time at which history was pruned last
    PAUSE = 16
    TOTAL = 32
    DEFRAG = 48
    NOTES = 64  # how many words, then those: kv.auto_compaction's, for the next incarnation


class SnapshotterMetric(IntConstants):
    """Words of the snapshotter."""

    CHECKPOINTS = 0
    DURABLE_INDEX = 1
    FILES_MADE = 2
    SENDING = 3
    SENT = 4
    SEND_FAILURES = 5
    SENT_BYTES = 6
    RECEIVING = 7
    RECEIVED = 8
    RECEIVE_FAILURES = 9
    RECEIVED_BYTES = 10
    REJECTED = 11
    PURGED = 12
    CHECKPOINT = 32
    MAKE = 48  # what follows is written and read by snapshot.py
    SEND = 72
    RECEIVE = 96
    SENDER = 111  # who is sending a snapshot to this member, 0: nobody
    RECEIVERS = 112  # PEER_SLOTS words: whom it is sending one to
    PEERS = 128  # Timings by peer and what happened


# etcd's buckets for disk latencies: 1 ms doubling 14 times.
BUCKET_SECONDS: Final = tuple(0.001 * 2**power for power in range(14))
_BUCKET_NS: Final = tuple(int(bound * 1e9) for bound in BUCKET_SECONDS)


class Histogram:
    """Durations in words of the board: 15 buckets (the last is +Inf), then the sum in ns."""

    def __init__(self, shm: SharedTable, name: str, first: int) -> None:
        """`first` is a metric word, such as RaftMetric.FSYNC."""
        self._shm_slots = shm.slots
        self._first = shm.block(name) + Cell.METRICS + first

    def observe(self, nanoseconds: int) -> None:
        """Count one duration."""
        self._shm_slots[self._first + bisect_left(_BUCKET_NS, nanoseconds)] += 1
        self._shm_slots[self._first + 15] += nanoseconds

    def read(self) -> tuple[list[int], float]:
        """Return the count of each bucket (not cumulative) and the sum in seconds."""
        buckets = [self._shm_slots[self._first + i] for i in range(15)]
        return buckets, self._shm_slots[self._first + 15] / 1e9


class Timing:
    """A histogram with bounds of its own: a word for each bucket, the last +Inf, then the sum."""

    def __init__(self, shm: SharedTable, name: str, first: int, bounds: Sequence[float]) -> None:
        """`first` is a metric word, `bounds` in seconds."""
        self._shm_slots = shm.slots
        self._first = shm.block(name) + Cell.METRICS + first
        self._bounds = bounds

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self._shm_slots[self._first + bisect_left(self._bounds, seconds)] += 1
        self._shm_slots[self._first + len(self._bounds) + 1] += int(seconds * 1e9)

    def read(self) -> tuple[list[tuple[float, float]], float]:
        """Return (upper bound in seconds, cumulative count) of each bucket, and the sum."""
        end = self._first + len(self._bounds) + 1
        running = map(float, accumulate(self._shm_slots[self._first : end]))
        return list(zip((*self._bounds, inf), running, strict=True)), self._shm_slots[end] / 1e9


SLOT_WORDS: Final = 24


class Timings:
    """Histograms of one kind, made as they are needed: one for each number that says what it is of.

    Each takes SLOT_WORDS: that number, not 0, the counts, and last the sum in ns. A successor goes
    on with its predecessor's. What finds no free slot is not counted.
    """

    def __init__(
        self, shm: SharedTable, name: str, first: int, slots: int, bounds: Sequence[float]
    ) -> None:
        """`first` is a metric word; `bounds` in seconds, without the last, +Inf."""
        assert len(bounds) <= SLOT_WORDS - 3
        self.bounds = bounds
        self._shm_slots = shm.slots
        begin = shm.block(name) + Cell.METRICS + first
        self._slots = range(begin, begin + slots * SLOT_WORDS, SLOT_WORDS)
        self._places: dict[int, int] = {}

    def observe(self, what: int, seconds: float, count: int = 1) -> None:
        """Count so many durations."""
        slot = self._places.get(what) or self._find(what)
        if slot:
            self._shm_slots[slot + 1 + bisect_left(self.bounds, seconds)] += count
            self._shm_slots[slot + SLOT_WORDS - 1] += int(seconds * 1e9) * count

    def _find(self, what: int) -> int:
        for slot in self._slots:
            if self._shm_slots[slot] in (0, what):
                self._shm_slots[slot] = what
                self._places[what] = slot
                return slot
        return 0

    def read(self) -> dict[int, tuple[list[int], float]]:
        """Return, by what they are of, the counts (not cumulative) and the sum in seconds."""
        found = {}
        for slot in self._slots:
            if not self._shm_slots[slot]:
                break
            counts = self._shm_slots[slot + 1 : slot + 2 + len(self.bounds)].tolist()
            found[self._shm_slots[slot]] = counts, self._shm_slots[slot + SLOT_WORDS - 1] / 1e9
        return found
