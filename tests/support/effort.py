"""Shortens the slow tests. TROUPED_TEST_EFFORT is the share of their rounds that they run."""

import os
from typing import Final

VARIABLE: Final = "TROUPED_TEST_EFFORT"
SHORT: Final = 0.1
"""The effort of `make search` and `make bench-targets`."""
SHARE: Final = float(os.environ.get(VARIABLE, "1"))
IS_FULL: Final = SHARE >= 1


def scaled(full: int, *, least: int = 1) -> int:
    """Return this run's share of an amount."""
    return max(least, round(full * SHARE))
