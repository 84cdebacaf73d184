"""Bounds the memory of the large requests that all connections of a server receive at once.

A connection reserves a request's size before it lets the client send the rest. If there is no room,
it tries again at the time that `next_try` assigns, so that waiting connections take turns.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from math import inf
from typing import Final

RETRY_SECONDS: Final = 0.01
TURN_SECONDS: Final = 0.001
"""The least time between the tries of two connections, which bounds the CPU time of waiting."""
RESERVED_SECONDS: Final = 5.0
"""How long a reservation lasts at most, so that a stalled client does not block the others."""


class UploadBudget:
    """The reservations of one server. While `is_congested()` is true, it grants none."""

    def __init__(self, capacity: float, is_congested: Callable[[], bool]) -> None:
        self._capacity = capacity
        self._is_congested = is_congested
        self._reserved: dict[Hashable, tuple[int, float]] = {}  # size and expiry, oldest first
        self._bytes = 0
        self._last_try_at = -inf

    def reserve(self, upload: Hashable, size: int, now: float) -> bool:
        """Return whether `upload` may be received now. One above the capacity goes alone."""
        while self._reserved:
            oldest, (_, expires_at) = next(iter(self._reserved.items()))
            if now < expires_at:
                break
            self.release(oldest)
        if self._is_congested() or (self._bytes and self._bytes + size > self._capacity):
            return False
        self._reserved[upload] = size, now + RESERVED_SECONDS
        self._bytes += size
        return True

    def release(self, upload: Hashable) -> None:
        """End the reservation of `upload`, if it has one."""
        size, _ = self._reserved.pop(upload, (0, 0.0))
        self._bytes -= size

    def next_try(self, now: float) -> float:
        """Return when a connection should try again, which is after all that wait already."""
        self._last_try_at = max(self._last_try_at + TURN_SECONDS, now + RETRY_SECONDS)
        return self._last_try_at

    def has_waiters(self, now: float) -> bool:
        """Return whether a connection waits for its next try."""
        return now < self._last_try_at
