"""How long the applier takes for requests, by their kind: etcd_server_apply_duration_seconds.

A transaction carries out many requests, and one clock reading at either end is all there is time
for: each is counted with its share of that. They are counted when a timer ticks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trouped.actors.metrics.histograms import doubling, timings
from trouped.actors.shared.layout import ApplierMetric, Timings
from trouped.kv.batch import Op
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

BOUNDS: Final = doubling(0.0001, 20)
SLOTS: Final = 24
NAMES: Final = {
    Op.PUT: "Put",
    Op.DELETE_RANGE: "DeleteRange",
    Op.TXN: "Txn",
    Op.COMPACT: "Compaction",
    Op.ALARM: "Alarm",
    Op.LEASE_GRANT: "LeaseGrant",
    Op.LEASE_REVOKE: "LeaseRevoke",
    Op.LEASE_CHECKPOINT: "LeaseCheckpoint",
    Op.CLUSTER_VERSION: "ClusterVersionSet",
    Op.MEMBER_ATTRIBUTES: "ClusterMemberAttrSet",
}
"""etcd's word for each op it has too."""
EXPIRY: Final = bytes.maketrans(bytes((Op.LEASE_EXPIRE,)), bytes((Op.LEASE_REVOKE,)))


def apply_timings(shm: SharedTable) -> Timings:
    """Return the applier's histograms; of 2 * op, and 2 * op + 1 for what was refused."""
    return Timings(shm, "applier", ApplierMetric.TIMES, SLOTS, BOUNDS)


class ApplyTimes:
    """Used by the applier's thread alone."""

    def __init__(self, shm: SharedTable) -> None:
        self._timings = apply_timings(shm)
        self._ops: list[bytes] = []
        self._done: list[tuple[list[bytes], bytes, int]] = []

    def begins(self, ops: bytes) -> None:
        """An entry with these ops is carried out."""
        self._ops.append(ops)

    def took(self, nanoseconds: int, refused: bytes) -> None:
        """All entries since the last call took so long together; `refused` are ops among them."""
        self._done.append((self._ops, refused, nanoseconds))
        self._ops = []

    def forget(self) -> None:
        """What was carried out since the last call of `took` was rolled back."""
        self._ops = []

    def count(self) -> None:
        """Bring the board up to date."""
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
    """Return the family."""
    return timings(
        "etcd_server_apply_duration_seconds",
        "Requests carried out, each with its share of the transaction's time.",
        ("op", "success", "version"),
        lambda what: (NAMES[Op(what // 2)], "false" if what % 2 else "true", "v3"),
        apply_timings(shm),
    )
