"""etcd's families of what does not happen here: they are there, as dashboards expect, and say 0."""

from __future__ import annotations

from functools import cache
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from trouped.actors.metrics.histograms import doubling, spelt
from trouped.actors.metrics.text_format import text
from trouped.actors.shared.layout import BUCKET_SECONDS

_BBOLT: Final = "A step of bbolt, which SQLite has not"
_RECORD: Final = "A snapshot is a record of the log here"
_V2: Final = "Of the v2 API, which nobody has used"
_PROXY: Final = "Of etcd's grpc-proxy"
GAUGES: Final = {
    "etcd_debugging_mvcc_pending_events_total": "Whoever is behind is a cursor, nothing is pending",
    "etcd_debugging_store_watchers": _V2,
    "etcd_grpc_proxy_cache_hits_total": _PROXY,
    "etcd_grpc_proxy_cache_keys_total": _PROXY,
    "etcd_grpc_proxy_cache_misses_total": _PROXY,
    "etcd_grpc_proxy_watchers_coalescing_total": _PROXY,
}
COUNTERS: Final = {
    "etcd_debugging_store_expires": _V2,
    "etcd_debugging_store_watch_requests": _V2,
    "etcd_grpc_proxy_events_coalescing": _PROXY,
}
HISTOGRAMS: Final = {
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds": (_BBOLT, BUCKET_SECONDS),
    "etcd_debugging_disk_backend_commit_spill_duration_seconds": (_BBOLT, BUCKET_SECONDS),
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": (
        "There is no index in memory",
        doubling(0.5, 14),
    ),
    "etcd_debugging_snap_save_marshalling_duration_seconds": (_RECORD, BUCKET_SECONDS),
    "etcd_debugging_snap_save_total_duration_seconds": (_RECORD, BUCKET_SECONDS),
    "etcd_snap_db_fsync_duration_seconds": (
        "Chunks of a snapshot are synced as they come",
        BUCKET_SECONDS,
    ),
    "etcd_snap_fsync_duration_seconds": (_RECORD, BUCKET_SECONDS),
}
"""Name -> (why, bounds)."""


@cache
def still_text(*, v2: bool = True) -> str:
    """Return their text, which never changes; with `v2` of the store that nobody has used yet."""
    families: list[Metric] = []
    for name, why in GAUGES.items():
        if why != _V2 or v2:
            families.append(GaugeMetricFamily(name, f"Always 0. {why}.", value=0))
    for name, why in COUNTERS.items():
        if why != _V2 or v2:
            families.append(CounterMetricFamily(name, f"Always 0. {why}.", value=0))
    for name, (why, bounds) in HISTOGRAMS.items():
        family = HistogramMetricFamily(name, f"Always 0. {why}.")
        family.add_metric((), [(spelt(bound), 0.0) for bound in (*bounds, float("inf"))], 0.0)
        families.append(family)
    return text(families)
