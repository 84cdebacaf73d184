"""Examples by number: a few belong to every run, all of them to CI's."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest


def some(seeds: Sequence[int], count: int) -> list[Any]:
    """Return parameters of which only the first `count` belong to the default run."""
    rest = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds[count:]]
    return [*seeds[:count], *rest]
