"""Counts the output that all clients of a process have yet to read.

Each connection bounds its own unsent output, but many connections together can still exhaust a
small container. Whatever holds unsent output is therefore added to the process's `Backlog`. Small
responses to clients that read never get here. The backlog's owner decides how much is too much
(actors/gateway/response_memory.py).
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Protocol


class Holder(Protocol):
    """A connection or a response that keeps output in memory until its client has read it."""

    def unsent_bytes(self) -> int:
        """Return the memory that the output takes; 0 once it is sent or dropped."""

    def drop_output(self) -> None:
        """Drop the output, so that the client sees it break off."""


class Backlog:
    """The holders of unsent output, and the senders that wait until there is less of it.

    `size` is the result of the last `measure`, plus what has been added since. The owner sets
    `is_overflowing`, and its `check` is called when `size` has grown beyond `check_at`.
    """

    def __init__(self, check: Callable[[], None]) -> None:
        self.size = 0
        self.is_overflowing = False
        self.check_at = inf
        self._check = check
        self._holders: dict[Holder, tuple[int, float]] = {}  # the unsent bytes, and since when
        self._waiting: dict[Callable[[], None], None] = {}

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to measure or to resume."""
        return not (self.size or self._holders or self._waiting)

    def add(self, holder: Holder, size: int = 0) -> None:
        """Note that `holder` has unsent output, or is about to get `size` more bytes of it."""
        if self.size > self.check_at:
            self._check()
        self.size += size
        if holder not in self._holders:
            self._holders[holder] = 0, inf

    def reserve(self, holder: Holder, size: int, resume: Callable[[], None]) -> bool:
        """Like `add`, but return whether there is room. If not, `resume` is called later."""
        self.add(holder, size)
        if self.is_overflowing:
            self._waiting[resume] = None
        return not self.is_overflowing

    def progressed(self, holder: Holder) -> None:
        """Note that a client is reading, although its holder's size may not show it."""
        self._holders[holder] = 0, inf

    def remove(self, holder: Holder) -> None:
        """Forget a holder whose client has gone."""
        self._holders.pop(holder, None)

    def measure(self, now: float) -> None:
        """Update `size`, and forget the holders that have sent everything."""
        self._holders = {
            holder: (size, since if size == before else now)
            for holder, (before, since) in self._holders.items()
            if (size := holder.unsent_bytes())
        }
        self.size = sum(size for size, _ in self._holders.values())

    def drop_stalled(self, cutoff: float, excess: int) -> list[int]:
        """Drop output that has not changed since `cutoff`, until `excess` bytes are freed.

        The largest go first. Returns their sizes.
        """
        stalled = {each: size for each, (size, since) in self._holders.items() if since <= cutoff}
        dropped = []
        for holder in sorted(stalled, key=stalled.__getitem__, reverse=True):
            if excess <= 0:
                break
            excess -= stalled[holder]
            dropped.append(stalled[holder])
            self.progressed(holder)  # it still counts, because a connection frees its output later
            holder.drop_output()
        return dropped

    def resume(self) -> None:
        """Resume the senders that `reserve` has refused, oldest first, while there is room."""
        for resume in list(self._waiting):
            if self.is_overflowing:
                break
            del self._waiting[resume]
            resume()
