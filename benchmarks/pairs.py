"""Compares two servers fairly on a machine whose speed drifts, by using paired runs.

A run is one measurement of one server. Servers A and B are measured in the order A B, B A, A B, and
so on, so that drift affects both equally. Each pair of runs yields one ratio of A's result to B's.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Spread:
    """The median, minimum and maximum of a series of measurements."""

    median: float
    least: float
    greatest: float


def turns(pairs: int) -> list[tuple[int, int]]:
    """Return the order in which servers 0 and 1 run in each pair of runs: (0, 1), (1, 0), ..."""
    return [(0, 1) if number % 2 == 0 else (1, 0) for number in range(pairs)]


def spread(numbers: Sequence[float]) -> Spread:
    """Return the median, minimum and maximum of `numbers`. Raises ValueError if it is empty."""
    if not numbers:
        raise ValueError("no numbers, no spread")
    return Spread(statistics.median(numbers), min(numbers), max(numbers))


def ratios(subject: Sequence[float], reference: Sequence[float]) -> list[float]:
    """Divide each `subject` value by the corresponding `reference` value.

    Raises ValueError if the lengths differ.
    """
    return [above / below for above, below in zip(subject, reference, strict=True)]
