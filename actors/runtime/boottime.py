"""The clock of grants and leases: it goes on while the machine sleeps."""

from __future__ import annotations

import time


def boottime_ns() -> int:
    """Return CLOCK_BOOTTIME."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
