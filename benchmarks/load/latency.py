"""Computes the load generator's statistics: latency percentiles and worst latency over time.

The percentiles are exact. The worst latency is reported for each fixed-length time interval (bin).
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadResult:
    """The result of one run of the load generator. Latencies are in milliseconds.

    A run consists of a warm-up and then a measurement window, which begins at `started` (this
    machine's CLOCK_MONOTONIC) and lasts `seconds`.

    - `ops` counts the requests that were answered with OK inside the window.
    - The latencies also cover requests that were sent in the window and answered after it.
    - `all_ops` counts all successful requests, including those of the warm-up.
    - `errors` counts the failed requests by error message.
    - `timeline` groups the requests into time bins, by when each was due to be sent. A bin is
      (start in seconds after `started`, answered requests, worst latency).
    """

    op: str
    ops: int
    seconds: float
    ops_per_second: float
    p50: float
    p90: float
    p99: float
    max: float
    all_ops: int = 0
    errors: dict[str, int] = field(default_factory=dict)
    client_cpu_seconds: float = 0.0
    client_us_per_op: float = 0.0
    response_bytes: int = 0
    started: float = 0.0
    timeline: list[tuple[float, int, float]] = field(default_factory=list)

    def to_dict(self) -> dict[str, object]:
        """Return the fields as a dict that can be serialized as JSON."""
        return asdict(self)

    @classmethod
    def from_dict(cls, found: Mapping[str, Any]) -> LoadResult:
        """Rebuild a result from the output of `to_dict`, after a round trip through JSON."""
        bins = [(offset, count, peak) for offset, count, peak in found["timeline"]]
        return cls(**{**found, "timeline": bins})

    @property
    def failed(self) -> int:
        """The number of requests that did not end with the status OK."""
        return sum(self.errors.values())


def percentile(ordered: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile of an ascending sequence, or NaN if it is empty."""
    if not ordered:
        return math.nan
    rank = math.ceil(percent / 100 * len(ordered))
    return ordered[max(rank, 1) - 1]


def quantiles(seconds: Iterable[float], prefix: str = "") -> dict[str, float]:
    """Return the p50, p99 and maximum in milliseconds, keyed `<prefix>p50_ms` and so on."""
    ordered = sorted(seconds)
    percents = {"p50": 50, "p99": 99, "max": 100}
    return {f"{prefix}{name}_ms": 1e3 * percentile(ordered, at) for name, at in percents.items()}


def write_samples(path: Path, due: array[float], latencies: array[float]) -> None:
    """Write each request's scheduled send time and latency, in seconds, as a pair of doubles."""
    pairs = array("d", (number for pair in zip(due, latencies, strict=True) for number in pair))
    path.write_bytes(pairs.tobytes())


def read_samples(path: Path) -> list[tuple[float, float]]:
    """Read the (scheduled send time, latency) pairs from a file that `write_samples` wrote."""
    numbers = array("d", path.read_bytes())
    return list(zip(numbers[::2], numbers[1::2], strict=True))


def timeline(
    due: array[float], latencies: array[float], started: float, bin_seconds: float
) -> list[tuple[float, int, float]]:
    """Group requests into bins of `bin_seconds`, by the time at which each was due to be sent.

    Returns (seconds since `started`, request count, worst latency in milliseconds) for every
    non-empty bin.
    """
    bins: dict[int, tuple[int, float]] = {}
    for moment, latency in zip(due, latencies, strict=True):
        number = int((moment - started) // bin_seconds)
        count, worst = bins.get(number, (0, 0.0))
        bins[number] = (count + 1, max(worst, latency))
    return [
        (round(number * bin_seconds, 6), bins[number][0], round(bins[number][1] * 1000, 3))
        for number in sorted(bins)
    ]


def worst(bins: Sequence[tuple[float, int, float]], begin: float, end: float) -> float:
    """Return the worst latency of the timeline bins that start in [begin, end).

    `bins` is the output of `timeline`. Returns NaN if no bin starts in that interval.
    """
    return max((peak for offset, _, peak in bins if begin <= offset < end), default=math.nan)
