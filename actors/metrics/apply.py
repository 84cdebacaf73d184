"""The applier's metrics of requests: its counts of operations, and its time per request.

One transaction applies many requests, and timing each would be too costly. So the transaction is
timed, and each request is counted with an equal share. The histograms are updated on a timer.
"""

from __future__ import annotations

from bisect import bisect_left
from ctypes import Structure, c_uint64
from functools import partial
from itertools import groupby, repeat
from operator import itemgetter, truediv
from typing import TYPE_CHECKING, Final, cast

from trouped.actors.metrics.histograms import doubling, timings
from trouped.actors.metrics.layout import ApplierMetric, Histogram, Timings
from trouped.kv.batch import Op
from trouped.kv.counts import Counts
from trouped.net.grpc.rpcs import BY_OP
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

BOUNDS: Final = doubling(0.0001, 20)
_bucket: Final = partial(bisect_left, BOUNDS)
SLOTS: Final = 24
NAMES: Final = {op: rpc.type_label for op, rpc in BY_OP.items()} | {
    Op.LEASE_CHECKPOINT: "LeaseCheckpoint",
    Op.CLUSTER_VERSION: "ClusterVersionSet",
    Op.MEMBER_ATTRIBUTES: "ClusterMemberAttrSet",
}
"""etcd's label for each operation that it shares with trouped."""
EXPIRY: Final = bytes.maketrans(bytes((Op.LEASE_EXPIRE,)), bytes((Op.LEASE_REVOKE,)))
_COUNTED: Final[dict[int, str]] = {
    ApplierMetric.PUTS: "puts",
    ApplierMetric.PUT_BYTES: "put_bytes",
    ApplierMetric.DELETES: "deletes",
    ApplierMetric.TXNS: "txns",
}
_REQUESTS: Final = itemgetter(0, 1)
_EXECUTED_NS: Final = itemgetter(2)
_COMMITTED_NS: Final = itemgetter(3)


class _SharedCounts(Structure):
    """Has the attributes of Counts, with the numbers in the applier's slots of shared memory."""

    _fields_ = tuple(
        (_COUNTED.get(slot, f"other{slot}"), c_uint64) for slot in range(max(_COUNTED) + 1)
    )
    refused = b""


def shared_counts(metrics: memoryview) -> Counts:
    """Return counters with which the state machine counts directly into the applier's metrics."""
    return cast(Counts, _SharedCounts.from_buffer(metrics))


def apply_timings(shm: SharedTable) -> Timings:
    """Return the applier's histograms, keyed by 2 * op, or 2 * op + 1 for failed requests."""
    return Timings(shm, "applier", ApplierMetric.TIMES, SLOTS, BOUNDS)


class ApplyTimes:
    """Collects apply and commit times, and publishes them. Only for the applier's thread."""

    def __init__(self, shm: SharedTable) -> None:
        self._timings = apply_timings(shm)
        self._commits = Histogram(shm, "applier", ApplierMetric.COMMIT)
        self.transactions: list[tuple[bytes, bytes, int, int]] = []
        """The transactions since the last `count`.

        Each is (the opcodes of its requests, those of the failed ones, the nanoseconds until it was
        executed, the nanoseconds until it was committed).
        """

    def count(self) -> None:
        """Add the collected times to the histograms in shared memory."""
        transactions, self.transactions = sorted(self.transactions), []
        if transactions:
            self._commits.observe_all([*map(_COMMITTED_NS, transactions)])
        for (ops, refused), alike in groupby(transactions, _REQUESTS):
            shares = map(truediv, map(_EXECUTED_NS, alike), repeat(1e9 * max(1, len(ops))))
            for _, group in groupby(shares, _bucket):
                self._count_alike(ops.translate(EXPIRY), refused.translate(EXPIRY), list(group))

    def _count_alike(self, ops: bytes, refused: bytes, shares: list[float]) -> None:
        """Count transactions that have the same requests, and whose shares are in one bucket."""
        seconds = sum(shares) / len(shares)
        for op in NAMES.keys() & set(ops):
            failed = refused.count(op)
            self._timings.observe(2 * op, seconds, (ops.count(op) - failed) * len(shares))
            if failed:
                self._timings.observe(2 * op + 1, seconds, failed * len(shares))


def apply_family(shm: SharedTable) -> Metric:
    """Return the metric family etcd_server_apply_duration_seconds."""
    return timings(
        "etcd_server_apply_duration_seconds",
        "Time to apply a request, as an equal share of its transaction's time.",
        ("op", "success", "version"),
        lambda what: (NAMES[Op(what // 2)], "false" if what % 2 else "true", "v3"),
        apply_timings(shm),
    )
