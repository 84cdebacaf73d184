"""Divides seeded test cases among the default suite, CI and the slow tests."""

from collections.abc import Sequence
from typing import Any, Final

import pytest

from tests.support.repeating import SEED

FRESH: Final = int(SEED)
"""The seed of `slow` tests. It differs in each run, unless TROUPED_TEST_SEED is set."""


def some(seeds: Sequence[int], count: int) -> list[Any]:
    """Return the seeds as pytest parameters, with all but the first `count` marked `long`."""
    rest = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds[count:]]
    return [*seeds[:count], *rest]


def tiered(default: int, ci: int, total: int) -> list[Any]:
    """Return fixed seeds for the default suite and CI, and then fresh ones for the search."""
    rest = [pytest.param(seed, marks=pytest.mark.slow) for seed in fresh(total)[ci:]]
    return [*some(range(ci), default), *rest]


def fresh(count: int) -> range:
    """Return seeds for a `slow` test."""
    return range(FRESH, FRESH + count)
