"""etcd_server_apply_duration_seconds: the applier's time per request, by operation.

One transaction applies many requests, and timing each would be too costly. So the transaction is
timed, and each request is counted with an equal share. The histograms are updated on a timer.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from trouped.actors.metrics.histograms import doubling, timings
from trouped.actors.metrics.layout import ApplierMetric, Timings
from trouped.kv.batch import Op
from trouped.net.grpc.rpcs import BY_OP
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

BOUNDS: Final = doubling(0.0001, 20)
SLOTS: Final = 24
NAMES: Final = {op: rpc.type_label for op, rpc in BY_OP.items()} | {
    Op.LEASE_CHECKPOINT: "LeaseCheckpoint",
    Op.CLUSTER_VERSION: "ClusterVersionSet",
    Op.MEMBER_ATTRIBUTES: "ClusterMemberAttrSet",
}
"""etcd's label for each operation that it shares with trouped."""
EXPIRY: Final = bytes.maketrans(bytes((Op.LEASE_EXPIRE,)), bytes((Op.LEASE_REVOKE,)))


def apply_timings(shm: SharedTable) -> Timings:
    """Return the applier's histograms, keyed by 2 * op, or 2 * op + 1 for failed requests."""
    return Timings(shm, "applier", ApplierMetric.TIMES, SLOTS, BOUNDS)


class ApplyTimes:
    """Collects apply times and publishes them to shared memory. Only for the applier's thread."""

    def __init__(self, shm: SharedTable) -> None:
        self._timings = apply_timings(shm)
        self._shares: dict[tuple[bytes, bytes, int], list[float]] = defaultdict(list)

    def took(self, ops: bytes, refused: bytes, nanoseconds: int) -> None:
        """Record a transaction's time. `refused` holds the opcodes of the requests that failed.

        Transactions with the same opcodes and the same bucket are later counted together.
        """
        if ops:
            share = nanoseconds / 1e9 / len(ops)
            self._shares[ops, refused, bisect_left(BOUNDS, share)].append(share)

    def count(self) -> None:
        """Add the collected times to the histograms in shared memory."""
        while self._shares:
            (ops, refused, _), shares = self._shares.popitem()
            ops, refused = ops.translate(EXPIRY), refused.translate(EXPIRY)
            seconds = sum(shares) / len(shares)
            while ops:
                op = ops[0]
                failed = refused.count(op)
                if op in NAMES:
                    self._timings.observe(2 * op, seconds, (ops.count(op) - failed) * len(shares))
                    if failed:
                        self._timings.observe(2 * op + 1, seconds, failed * len(shares))
                ops = ops.translate(None, ops[:1])


def apply_family(shm: SharedTable) -> Metric:
    """Return the metric family etcd_server_apply_duration_seconds."""
    return timings(
        "etcd_server_apply_duration_seconds",
        "Time to apply a request, as an equal share of its transaction's time.",
        ("op", "success", "version"),
        lambda what: (NAMES[Op(what // 2)], "false" if what % 2 else "true", "v3"),
        apply_timings(shm),
    )
