"""The metrics of --manage-space."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, Metric

from trouped.actors.metrics.layout import CompactorMetric
from trouped.transport.shm.table import Cell, SharedTable

ACTIONS: Final = {
    "compact": CompactorMetric.SPACE_COMPACTIONS,
    "defragment": CompactorMetric.SPACE_DEFRAGMENTATIONS,
    "clear_alarm": CompactorMetric.SPACE_ALARMS_CLEARED,
    "report_full": CompactorMetric.SPACE_FULL,
}


def space_families(shm: SharedTable) -> Iterator[Metric]:
    """Yield the counts of the actions that this member has taken to manage its space."""
    family = CounterMetricFamily(
        "trouped_space_actions", "Actions taken by --manage-space.", labels=("action",)
    )
    for action, slot in ACTIONS.items():
        family.add_metric((action,), shm.get("compactor", Cell.METRICS + slot))
    yield family
