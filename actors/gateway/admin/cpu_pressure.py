"""Measures CPU pressure as the share of time that this thread waits in Linux's run queue.

The share is near zero on a machine with idle CPUs. When all CPUs are busy, any work delays other
processes, so a backup that is being streamed pauses in favour of requests.
"""

from __future__ import annotations

import os
from typing import Final

POLL_SECONDS: Final = 0.1
BUSY_SHARE: Final = 0.1
_PATH: Final = "/proc/thread-self/schedstat"


class CpuWait:
    """Measures how long the thread that calls `poll` waits for a CPU in Linux's run queue.

    The measurement stays 0 if the kernel does not provide schedstat.
    """

    def __init__(self) -> None:
        self.share = 0.0
        """The share of time that this thread was runnable without a CPU, as a moving average."""
        self._polled_at = 0.0
        self._waited_ns: int | None = None
        self._descriptor = -1  # kept open, because opening costs ten times as much as reading

    @property
    def is_busy(self) -> bool:
        """Whether this thread competes with others for a CPU."""
        return self.share > BUSY_SHARE

    def poll(self, now: float) -> None:
        """Update `share`, at most once per interval. `now` is CLOCK_MONOTONIC."""
        elapsed = now - self._polled_at
        if elapsed < POLL_SECONDS:
            return
        self._polled_at = now
        try:
            if self._descriptor < 0:
                self._descriptor = os.open(_PATH, os.O_RDONLY | os.O_CLOEXEC)
            waited_ns = int(os.pread(self._descriptor, 64, 0).split()[1])
        except OSError:  # schedstat is unavailable, or the process is out of descriptors
            return
        if self._waited_ns is not None:
            self.share = (self.share + (waited_ns - self._waited_ns) / elapsed / 1e9) / 2
        self._waited_ns = waited_ns
