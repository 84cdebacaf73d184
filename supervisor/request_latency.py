"""Reads the latency of a member's requests from its gateways' histograms, for the load history."""

from __future__ import annotations

from trouped.actors.metrics.layout import BUCKET_SECONDS, SLOT_WORDS, GatewayMetric, Timings
from trouped.transport.shm.table import SharedTable


class RequestLatency:
    """Covers the requests that succeeded. One that was never answered has no known duration."""

    def __init__(self, shm: SharedTable) -> None:
        first = GatewayMetric.REQUEST_TIMES
        slots = (GatewayMetric.RANGE_TIMES - first) // SLOT_WORDS
        gateways = [name for name in shm.names if name.startswith("gateway-")]
        self._timings = [Timings(shm, name, first, slots, BUCKET_SECONDS) for name in gateways]
        self._totals = self._read()

    def take(self) -> tuple[int | None, int | None]:
        """Return the mean and the p99 since the last call in nanoseconds, if there are any."""
        old_counts, old_seconds = self._totals
        counts, seconds = self._totals = self._read()
        recent = [max(0, now - then) for now, then in zip(counts, old_counts, strict=True)]
        if not any(recent):
            return None, None
        mean = max(0.0, seconds - old_seconds) / sum(recent)
        return round(mean * 1e9), round(_p99(recent) * 1e9)

    def _read(self) -> tuple[list[int], float]:
        totals, total_seconds = [0] * (len(BUCKET_SECONDS) + 1), 0.0
        for timings in self._timings:
            for key, (counts, seconds) in timings.read().items():
                if key % 2:  # the keys of successes are odd (actors/metrics/request.py)
                    totals = [one + other for one, other in zip(totals, counts, strict=True)]
                    total_seconds += seconds
        return totals, total_seconds


def _p99(counts: list[int]) -> float:
    """Interpolate within a bucket, as Prometheus does."""
    rank, low = 0.99 * sum(counts), 0.0
    for high, count in zip(BUCKET_SECONDS, counts, strict=False):
        if rank <= count:
            return float(low + (high - low) * rank / count)
        rank, low = rank - count, high
    return low
