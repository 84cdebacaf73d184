"""The metrics of --backup-url. A member without that flag has none."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from trouped.actors.metrics.backup_lag import lag_seconds
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.actors.shared.raft_state import RaftState
from trouped.transport.shm.table import Cell, SharedTable


def backup_families(shm: SharedTable) -> Iterator[Metric]:
    """Yield the archiver's metrics."""
    if "archiver" not in shm.names:
        return

    def read(slot: int) -> int:
        return shm.get("archiver", Cell.METRICS + slot)

    is_leader, lag = RaftState(shm).is_leader, lag_seconds(shm) or 0.0
    for name, text, value in (
        ("archiving", "1 if this member is the one that writes the backup.", is_leader),
        (
            "lag_seconds",
            "Time since the backup was last up to date; 0 while another member leads.",
            lag,
        ),
        (
            "revision",
            "Last restorable revision that this member archived.",
            read(ArchiverMetric.REVISION),
        ),
        (
            "snapshot_timestamp_seconds",
            "Unix time of the current chain's newest full snapshot; 0 on followers.",
            read(ArchiverMetric.SNAPSHOT_MS) / 1000,
        ),
        (
            "snapshot_interval_seconds",
            "The value of --backup-snapshot-interval.",
            read(ArchiverMetric.SNAPSHOT_INTERVAL_MS) / 1000,
        ),
    ):
        yield GaugeMetricFamily(f"trouped_backup_{name}", text, value)
    for name, text, slot in (
        ("failures", "Failed attempts to write or check the backup.", ArchiverMetric.FAILURES),
        ("gaps", "Times that changes were gone before they were archived.", ArchiverMetric.GAPS),
        ("segment_bytes", "Compressed size of uploaded segments.", ArchiverMetric.SEGMENT_BYTES),
    ):
        yield CounterMetricFamily(f"trouped_backup_{name}", text, read(slot))
