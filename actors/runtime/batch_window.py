"""An adaptive batching window that merges concurrent client requests into one message.

Clients that wait for each response send their next requests at about the same time. These requests
arrive on many connections, so one event-loop iteration sees only a few of them. A small batch costs
the raft node, the network and a remote leader as much as a large one. A batch therefore waits until
it has as many requests as were answered since the previous batch was sent.

The wait is at most half of the last response time, and at most 5 ms. When the CPUs are saturated,
waiting always pays off, so the batch may instead wait for `spacing`, the delay that cpu_pressure.py
computes. Otherwise waiting pays off only if the answered clients really send new requests. After a
wait that timed out, some of the following batches do not wait at all. The number of those batches
doubles with each timeout, and halves with each successful wait.

A single client's request never waits. Nor does a batch if no request was answered since the
previous batch.
"""

from __future__ import annotations

from typing import Final

WAIT_SECONDS_MAX: Final = 0.005
SKIPS_MAX: Final = 1023


class BatchWindow:
    """Decides how long a batch of one kind of request waits for more requests to arrive.

    The caller supplies the time. A batch is released within WAIT_SECONDS_MAX, provided that the
    caller calls `pause` again once the returned delay has passed.
    """

    __slots__ = (
        "_answered",
        "_expected",
        "_response_seconds",
        "_sent_at",
        "_skips",
        "_skips_left",
        "_wait_seconds",
        "_waiting_since",
    )

    def __init__(self) -> None:
        self._expected = 0  # responses sent since the last batch
        self._answered = False
        self._sent_at = 0.0
        self._response_seconds = 0.0  # time from the last batch to the first response after it
        self._waiting_since: float | None = None
        self._wait_seconds = 0.0
        self._skips_left = 0  # upcoming batches that skip waiting
        self._skips = 0  # the current backoff: how many skipped last time

    def answered(self, count: int) -> None:
        """Record that `count` responses were sent, so as many new requests are expected."""
        self._expected += count
        self._answered = True

    def pause(self, waiting: int, now: float, spacing: float) -> float:
        """Return how many seconds a batch of `waiting` requests should wait; 0.0 to send it now.

        Call this at the end of each event-loop iteration. `spacing` is the delay that the current
        CPU pressure justifies.
        """
        if self._answered:
            self._answered = False
            self._response_seconds = now - self._sent_at
        if not waiting:
            return 0.0
        if waiting < self._expected:
            if self._waiting_since is None:
                self._waiting_since = now
                self._wait_seconds = 0.0 if self._skips_left else self._response_seconds / 2
                self._skips_left = max(0, self._skips_left - 1)
            left = (
                self._waiting_since + min(WAIT_SECONDS_MAX, max(spacing, self._wait_seconds)) - now
            )
            if left > 0:
                return left
            if self._wait_seconds:
                self._skips_left = self._skips = min(SKIPS_MAX, 2 * self._skips + 1)
        elif self._waiting_since is not None:
            self._skips //= 2
        self._expected = 0
        self._waiting_since = None
        self._sent_at = now
        return 0.0
