"""The layout of each actor's counters in shared memory, and histograms stored there.

Other processes read these counters only for display. A value on which another process bases a
decision belongs in one of the `actors/shared/*_state.py` modules instead.

Each counter occupies a *slot*, a 64-bit value with a single writer. Because the counters are in
shared memory, any gateway can serve `/metrics` for the whole member, and a dead actor's counters
stay readable. Counters are reset when the member restarts, not when an actor does.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from enum import IntEnum
from itertools import accumulate
from math import inf
from typing import Final

from trouped.transport.shm.table import Cell, SharedTable


class RaftMetric(IntEnum):
    """The offsets of the raft node's gauges, counters and histograms in shared memory."""

    LEADER_CHANGES = 5
    PROPOSALS_FAILED = 6
    WAL_ENTRIES = 7
    REQUESTS = 9
    SNAPSHOT_INDEX = 10
    READ_INDEXES = 11
    VOTERS = 12
    PEER_MESSAGES_REFUSED = 20
    HEARTBEATS_LATE = 23
    FSYNC = 32
    WAL_WRITE = 48
    DIRECT = 64  # PEER_SLOTS times DirectMetric


class ApplierMetric(IntEnum):
    """The offsets of the applier's metrics counters in shared memory."""

    COMPACT_REVISION = 2
    PUTS = 3
    DELETES = 4
    TXNS = 5
    WAL_FRAMES = 9
    PRUNED_KEYS = 10
    APPLIED_TERM = 12
    INSTALLS = 15
    LEASES_GRANTED = 17
    LEASES_REVOKED = 18
    INSTALLING = 19
    SLOW_APPLIES = 20
    PUT_BYTES = 22
    DISK_AVAILABLE_BYTES = 23
    DISK_ROOM_BYTES = 24  # see policy.volume.Volume.room_bytes
    COMMIT = 32
    V2_COUNTS = 48  # 13 slots: v2 API requests, in the order of kv.v2.tree.COUNTED
    LEASE_TTL = 64  # see actors/metrics/lease.py
    TIMES = 128  # Timings by operation, see actors/metrics/apply.py


class GatewayMetric(IntEnum):
    """The offsets of a gateway's metrics counters in shared memory.

    The modules that the comments name are in actors/metrics/.
    """

    PENDING = 1
    RECEIVED_BYTES = 2
    SENT_BYTES = 3
    HEALTH_SUCCESS = 4
    HEALTH_FAILURES = 5
    SLOW_READ_INDEXES = 6
    REPROPOSED = 7
    EXPIRED = 9  # requests that timed out
    SCANS = 12  # incremental scans in progress
    SCRAPES = 13  # requests for /metrics
    CONTAINED_EXCEPTIONS = 15  # see net/containment.py
    WATCHERS = 16
    WATCH_STREAMS = 17
    SLOW_WATCHERS = 18
    WATCH_EVENTS = 19
    READ_INDEXES_FAILED = 21
    V2_GETS = 24  # key reads through the v2 API
    V2_GETS_FAILED = 25
    V2_WATCHERS = 26
    V2_GETS_RECURSIVE = 27  # successful or failed
    V2_WATCHES = 28  # watch requests in total
    TIMED_WRITES = 30  # the requests whose batches were timed, and their total latency
    WRITE_NS = 31
    TIMED_READS = 32
    READ_NS = 33
    AUDIT_DROPPED = 37  # these three count lines of the audit log
    AUDIT_QUEUED = 38
    AUDIT_SENT = 39
    CLIENT_REQUESTS = 40  # pairs, see client_versions.py
    CALLS = 64  # pairs, see grpc_counts.py
    REQUEST_TIMES = 512  # these three are Timings, see request.py
    RANGE_TIMES = 1024
    HANDLING_TIMES = 1088
    HASH_REV = 1856  # these two are a Timing each
    HASH = 1880
    CHECKS = 1904  # see health_counts.py


class TransportMetric(IntEnum):
    """The offsets of the transport's counters in shared memory.

    The counters before PEERS are totals that only grow. PEERS starts a table that describes the
    current link to each peer.
    """

    SENT_BYTES = 2
    RECEIVED_BYTES = 3
    DROPPED = 4  # payloads dropped because a queue was full or they waited too long
    LOST_FRAMES = 5  # gaps in the sequence of frames from peers
    INBOUND_CLOSED = 6  # inbound connections that closed, for example after an oversized frame
    UNDELIVERED = 7  # received payloads whose actor had no open stream
    JOIN_REMOVED = 8  # these five count the actions of --manage-members
    JOIN_ADDED = 9
    JOIN_PROMOTED = 10
    JOIN_DELAYED = 11
    JOIN_REFUSED = 12
    IS_LEARNER = 13  # not a total: whether this member is a learner
    REJECTED = 16  # one slot for each transport.peers.frame.Reason
    PEERS = 32  # PEER_SLOTS times PeerMetric
    ROUND_TRIPS = 256  # Timings by peer, see actors/metrics/peer.py
    PEER_NAMES = 640  # PEER_SLOTS times PEER_NAME_SLOTS, in the order of PEERS


class PeerMetric(IntEnum):
    """The offsets of the counters that the transport keeps for each peer.

    Each peer has one such group of counters in the table at TransportMetric.PEERS. A group with ID
    0 is unused.
    """

    ID = 0
    ACTIVE_SINCE_NS = 1  # CLOCK_MONOTONIC; 0 while the peer is not responding
    ROUND_TRIP_NS = 2
    SENT_BYTES = 3
    RECEIVED_BYTES = 4
    FAILURES = 5
    DROPPED = 6
    VERSION = 7
    APPLIED_INDEX = 8
    DISCONNECTED = 9  # how often the peer has stopped responding
    IS_LEARNER = 10  # a read replica is a learner too


class DirectMetric(IntEnum):
    """The offsets of the counters that the raft node keeps for its direct connections to a peer.

    Each peer has one such group of counters in the table at RaftMetric.DIRECT. A group with ID 0 is
    unused.
    """

    ID = 0
    OUTBOUND = 1  # established connections
    INBOUND = 2
    SENT_BYTES = 3
    RECEIVED_BYTES = 4
    DROPPED = 5
    FAILURES = 6
    SENT = 7  # sends, on any lane
    SENT_ITEMS = 8
    HANDLED = 9
    HANDLED_ITEMS = 10
    SEGMENTS = 11  # TCP segments sent with data
    RETRANSMITTED = 12


PEER_SLOTS: Final = 16
PEER_NAME_SLOTS: Final = 8
"""The number of 64-bit values that hold a peer's name, in UTF-8. Longer names are truncated."""


class LessorMetric(IntEnum):
    """The offsets of the lessor's metrics counters in shared memory."""

    LEASES = 0  # leases being timed; 0 unless this lessor is the primary
    PRIMARY = 1
    RENEWED = 2
    EXPIRED = 3
    FORWARDED = 4
    REFUSED = 5  # malformed payloads from peers


class CompactorMetric(IntEnum):
    """The offsets of the compactor's metrics counters in shared memory."""

    LAST_SECONDS = 0  # Unix time of the last pruning
    SPACE_COMPACTIONS = 1
    SPACE_DEFRAGMENTATIONS = 2
    SPACE_ALARMS_CLEARED = 3
    SPACE_FULL = 4
    PAUSE = 16
    TOTAL = 32
    DEFRAG = 48
    SPACE_NOTES = 64  # a length, then policy.space's samples, saved for the next incarnation
    NOTES = 144  # the same for kv.auto_compaction's state


class ArchiverMetric(IntEnum):
    """The offsets of the archiver's metrics counters in shared memory."""

    COMPLETE_MS = 0  # Unix time at which the backup was last up to date
    REVISION = 1
    SNAPSHOT_MS = 2  # Unix time of the newest full snapshot
    FAILURES = 3
    GAPS = 4
    SEGMENT_BYTES = 5
    SNAPSHOT_INTERVAL_MS = 6


class MirrorMetric(IntEnum):
    """The offsets of the mirror's metrics counters in shared memory."""

    PHASE = 0
    COMPLETE_MS = 1  # CLOCK_MONOTONIC when the copy was last up to date, or another was copying


class SnapshotterMetric(IntEnum):
    """The offsets of the snapshotter's metrics counters in shared memory."""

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
    SCRUBBED_AT = 28  # Unix time
    LACKS_CHECKSUMS = 29
    INCOMING_OFFSET = 30
    INCOMING_SIZE = 31  # of the snapshot that is being received, in bytes, or 0
    CHECKPOINT = 32
    MAKE = 48  # the slots from here on are used by actors/metrics/snapshot.py
    SEND = 72
    RECEIVE = 96
    SENDER = 111  # the ID of the member that is sending a snapshot to this one, or 0
    RECEIVERS = 112  # PEER_SLOTS slots: the IDs of the members that are being sent one
    PEERS = 128  # Timings by peer, for each direction and outcome


# etcd's buckets for disk latencies: 1 ms doubling 14 times.
BUCKET_SECONDS: Final = tuple(0.001 * 2**power for power in range(14))
_BUCKET_NS: Final = tuple(int(bound * 1e9) for bound in BUCKET_SECONDS)


def bucket_counts(bounds: Sequence[float], values: Sequence[float]) -> Iterator[tuple[int, int]]:
    """Yield (bucket, count) for the buckets that hold values, without a step for each value."""
    ordered, start = sorted(values), 0
    while start < len(ordered):
        bucket = bisect_left(bounds, ordered[start])
        end = bisect_right(ordered, bounds[bucket]) if bucket < len(bounds) else len(ordered)
        yield bucket, end - start
        start = end


class Histogram:
    """A disk latency histogram in shared memory: 15 buckets (the last is +Inf), then the sum."""

    def __init__(self, shm: SharedTable, name: str, first: int) -> None:
        """`first` is the histogram's first slot, such as RaftMetric.FSYNC."""
        self._slots = shm.slots[shm.block(name) + Cell.METRICS + first :]

    def observe(self, nanoseconds: int) -> None:
        """Count one duration."""
        self._slots[bisect_left(_BUCKET_NS, nanoseconds)] += 1
        self._slots[15] += nanoseconds

    def observe_all(self, durations_ns: Sequence[int]) -> None:
        """Count many durations."""
        for bucket, count in bucket_counts(_BUCKET_NS, durations_ns):
            self._slots[bucket] += count
        self._slots[15] += sum(durations_ns)

    def read(self) -> tuple[list[int], float]:
        """Return the count of each bucket (not cumulative) and the sum in seconds."""
        return self._slots[:15].tolist(), self._slots[15] / 1e9


class Timing:
    """A histogram of durations in shared memory, with custom bucket bounds.

    It consists of one counter per bucket, a counter for +Inf, and the sum in nanoseconds.
    """

    def __init__(self, shm: SharedTable, name: str, first: int, bounds: Sequence[float]) -> None:
        """`first` is the histogram's first slot. `bounds` are in seconds."""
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
    """A set of shared-memory histograms with the same bounds, each identified by a non-zero key.

    A histogram is allocated on first use. It holds its key, its bucket counts and, in its last
    slot, the sum in ns. A restarted actor continues the stored histograms. If the set is full, new
    keys are not counted.
    """

    def __init__(
        self, shm: SharedTable, name: str, first: int, slots: int, bounds: Sequence[float]
    ) -> None:
        """Use the shared memory of actor `name`, starting at counter offset `first`.

        `slots` is the largest number of histograms. `bounds` are the bucket bounds in seconds,
        without +Inf.
        """
        assert len(bounds) <= SLOT_WORDS - 3
        self.bounds = bounds
        self._shm_slots = shm.slots
        begin = shm.block(name) + Cell.METRICS + first
        self._slots = range(begin, begin + slots * SLOT_WORDS, SLOT_WORDS)
        self._first_slots: dict[int, int] = {}

    def observe(self, key: int, seconds: float, count: int = 1) -> None:
        """Add `count` observations of a duration to the histogram with this key."""
        slot = self._first_slots.get(key) or self._find(key)
        if slot:
            self._shm_slots[slot + 1 + bisect_left(self.bounds, seconds)] += count
            self._shm_slots[slot + SLOT_WORDS - 1] += int(seconds * 1e9) * count

    def observe_all(self, key: int, seconds: Sequence[float], count: int) -> None:
        """Add `count` observations of each duration to the histogram with this key."""
        slot = self._first_slots.get(key) or self._find(key)
        if slot:
            for bucket, durations in bucket_counts(self.bounds, seconds):
                self._shm_slots[slot + 1 + bucket] += durations * count
            self._shm_slots[slot + SLOT_WORDS - 1] += round(sum(seconds) * 1e9) * count

    def _find(self, key: int) -> int:
        for slot in self._slots:
            if self._shm_slots[slot] in (0, key):
                self._shm_slots[slot] = key
                self._first_slots[key] = slot
                return slot
        return 0

    def read(self) -> dict[int, tuple[list[int], float]]:
        """Return the bucket counts (not cumulative) and the sum in seconds, by key."""
        found = {}
        for slot in self._slots:
            if not self._shm_slots[slot]:
                break
            counts = self._shm_slots[slot + 1 : slot + 2 + len(self.bounds)].tolist()
            found[self._shm_slots[slot]] = counts, self._shm_slots[slot + SLOT_WORDS - 1] / 1e9
        return found
