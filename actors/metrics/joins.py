"""The metrics of `--manage-members`, read from the transport's counters in shared memory."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, Metric

from trouped.actors.metrics.layout import TransportMetric
from trouped.transport.shm.table import Cell, SharedTable

_FAMILIES: Final = (
    (
        "trouped_managed_member_changes",
        "Membership changes that this member has made for --manage-members.",
        "action",
        {
            "remove": TransportMetric.JOIN_REMOVED,
            "add": TransportMetric.JOIN_ADDED,
            "promote": TransportMetric.JOIN_PROMOTED,
        },
    ),
    (
        "trouped_join_requests_declined",
        "Requests of members without data that this member has declined as the leader.",
        "outcome",
        {"delayed": TransportMetric.JOIN_DELAYED, "refused": TransportMetric.JOIN_REFUSED},
    ),
)


def join_families(shm: SharedTable) -> Iterator[Metric]:
    """Yield the counters of membership changes and of declined join requests."""
    for name, text, label, counters in _FAMILIES:
        family = CounterMetricFamily(name, text, labels=(label,))
        for value, counter in counters.items():
            family.add_metric((value,), shm.get("transport", Cell.METRICS + counter))
        yield family
