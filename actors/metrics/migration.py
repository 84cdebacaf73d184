"""The metrics of a live migration."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from trouped.actors.metrics.layout import MirrorMetric
from trouped.environment import env
from trouped.kv.migration.state import Phase
from trouped.transport.shm.table import Cell, SharedTable


def migration_families(shm: SharedTable) -> Iterator[Metric]:
    """Yield the mirror's metrics. The lag is computed here, so it grows if the mirror hangs."""
    if "mirror" not in shm.names:
        return
    phase = shm.get("mirror", Cell.METRICS + MirrorMetric.PHASE)
    phases = GaugeMetricFamily(
        "trouped_follow_phase", "1 for the current phase of the migration.", labels=["phase"]
    )
    for one in Phase:
        phases.add_metric([one.name.lower()], one == phase)
    yield phases
    complete_ms = shm.get("mirror", Cell.METRICS + MirrorMetric.COMPLETE_MS)
    copies = complete_ms and phase != Phase.PROMOTED
    yield GaugeMetricFamily(
        "trouped_follow_lag_seconds",
        "Time since the copy was last up to date, or since another member was last copying.",
        max(0.0, env.monotonic() - complete_ms / 1000) if copies else 0.0,
    )
