"""The clock for client leases and leader leases. It keeps running while the machine sleeps."""

from __future__ import annotations

import time


def boottime_ns() -> int:
    """Return CLOCK_BOOTTIME."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
