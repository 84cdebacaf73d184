"""etcd_server_apply_duration_seconds: the applier's time per request, by operation.

One transaction applies many requests, and timing each would be too costly. So the transaction is
timed, and each request is counted with an equal share. The histograms are updated on a timer.
"""

from __future__ import annotations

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
        self._ops: list[bytes] = []
        self._done: list[tuple[list[bytes], bytes, int]] = []

    def begins(self, ops: bytes) -> None:
        """Record that an entry with these operations is being applied."""
        self._ops.append(ops)

    def took(self, nanoseconds: int, refused: bytes) -> None:
        """Record how long the applier took for the entries begun since the previous call.

        `refused` holds the operation code of each request in those entries that failed.
        """
        self._done.append((self._ops, refused, nanoseconds))
        self._ops = []

    def forget(self) -> None:
        """Discard the entries begun since the last `took`, because they were rolled back."""
        self._ops = []

    def count(self) -> None:
        """Add the collected times to the histograms in shared memory."""
        done, self._done = self._done, []
        for entries, refused, nanoseconds in done:
            ops, refused = b"".join(entries).translate(EXPIRY), refused.translate(EXPIRY)
            seconds = nanoseconds / 1e9 / max(1, len(ops))
            while ops:
                op = ops[0]
                failed = refused.count(op)
                if op in NAMES:
                    self._timings.observe(2 * op, seconds, ops.count(op) - failed)
                    if failed:
                        self._timings.observe(2 * op + 1, seconds, failed)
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
