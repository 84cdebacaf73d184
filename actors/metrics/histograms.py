"""Histograms of the board as metric families."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from math import inf
from typing import TYPE_CHECKING, Final

from trouped.actors.metrics.text_format import number
from trouped.actors.shared.layout import (
    PEER_SLOTS,
    CompactorMetric,
    GatewayMetric,
    Timing,
    Timings,
    TransportMetric,
)
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

MILLISECONDS: Final = 1000.0


def histogram(name: str, text: str, *parts: Timing, unit: float = 1.0) -> Metric:
    """Return one family of all `parts` together; `unit` is how many of its units are a second."""
    from prometheus_client.core import HistogramMetricFamily

    read = [part.read() for part in parts]
    bounds = [bound for bound, _ in read[0][0]]
    counts = [sum(column) for column in zip(*(_counts(one) for one, _ in read), strict=True)]
    buckets = [(spelt(bound * unit), count) for bound, count in zip(bounds, counts, strict=True)]
    family = HistogramMetricFamily(name, text)
    family.add_metric((), buckets, sum(total for _, total in read) * unit)
    return family


def timings(
    name: str,
    text: str,
    labels: Sequence[str],
    label: Callable[[int], Sequence[str]],
    *parts: Timings,
) -> Metric:
    """Return one family of all `parts` together; `label(what)` gives the values of its labels."""
    from prometheus_client.core import HistogramMetricFamily

    counts: dict[int, list[int]] = {}
    sums: dict[int, float] = {}
    for part in parts:
        for what, (found, total) in part.read().items():
            before = counts.get(what, [0] * len(found))
            counts[what] = [sum(pair) for pair in zip(before, found, strict=True)]
            sums[what] = sums.get(what, 0.0) + total
    bounds = [spelt(bound) for bound in (*parts[0].bounds, inf)]
    family = HistogramMetricFamily(name, text, labels=labels)
    for what, found in counts.items():
        cumulative = map(float, accumulate(found))
        family.add_metric(label(what), list(zip(bounds, cumulative, strict=True)), sums[what])
    return family


def _counts(buckets: Iterable[tuple[float, float]]) -> list[float]:
    return [count for _, count in buckets]


def spelt(bound: float) -> str:
    """Return the bound of a bucket as the label etcd gives it."""
    return "+Inf" if bound == inf else number(round(bound, 6))


def doubling(first: float, size: int) -> tuple[float, ...]:
    """Return bounds as most of etcd's histograms have them, in seconds."""
    return tuple(first * 2**power for power in range(size))


def compaction_pause(shm: SharedTable) -> Timing:
    """How long the applier took for each slice of pruning, with its waiting for its turn."""
    return Timing(shm, "compactor", CompactorMetric.PAUSE, doubling(0.001, 13))


def compaction_total(shm: SharedTable) -> Timing:
    """How long each pruning took from beginning to end."""
    return Timing(shm, "compactor", CompactorMetric.TOTAL, doubling(0.1, 14))


def defragmentations(shm: SharedTable) -> Timing:
    """How long each defragmentation took, with the pruning it waited for."""
    return Timing(shm, "compactor", CompactorMetric.DEFRAG, doubling(0.1, 13))


def hash_times(
    shm: SharedTable, gateway: str, word: GatewayMetric = GatewayMetric.HASH_REV
) -> Timing:
    """How long HashKV took at one gateway; or Hash, whose word is GatewayMetric.HASH."""
    return Timing(shm, gateway, word, doubling(0.01, 15))


def round_trips(shm: SharedTable) -> Timings:
    """How long answers to pings take, by peer."""
    bounds = doubling(0.0001, 16)
    return Timings(shm, "transport", TransportMetric.ROUND_TRIPS, PEER_SLOTS, bounds)
