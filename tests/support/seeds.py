"""Splits seeded test cases between the default run and the long CI run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest


def some(seeds: Sequence[int], count: int) -> list[Any]:
    """Return the seeds as pytest parameters, with all but the first `count` marked `long`."""
    rest = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds[count:]]
    return [*seeds[:count], *rest]
