"""Holds the watchers that start at a future revision, ordered by that revision.

hub.py calls their state WAITING.
"""

from __future__ import annotations

import heapq
from collections.abc import Container
from itertools import islice
from typing import Final

from trouped.actors.gateway.watch.history_scan import WatchCursor
from trouped.kv.watch import Watcher

CANCELLED_SPARE: Final = 64
"""The heap of future watchers is rebuilt when `cancelled > len(heap) // 2 + CANCELLED_SPARE`."""


class FutureWatchers:
    """The watchers that start at a future revision, in a heap ordered by that revision.

    Deletion is lazy: the entry of a cancelled watcher stays until it is popped.
    """

    def __init__(self, active: Container[Watcher]) -> None:
        """`active` is the hub's set of watchers. An entry that is not in it is cancelled."""
        self._active = active
        self._heap: list[tuple[int, int, Watcher]] = []
        self._cancelled = 0
        self._serial = 0  # breaks ties, because watchers cannot be compared

    def __len__(self) -> int:
        return len(self._heap) - self._cancelled

    def add(self, watcher: Watcher) -> None:
        """Hold a watcher until the revision `watcher.next` is read."""
        self._serial += 1
        heapq.heappush(self._heap, (watcher.next, self._serial, watcher))

    def note_cancelled(self) -> None:
        """Record that a watcher in the heap was cancelled; rebuild the heap if too many are."""
        self._cancelled += 1
        if self._cancelled > CANCELLED_SPARE + len(self._heap) // 2:
            self._heap = [entry for entry in self._heap if entry[2] in self._active]
            heapq.heapify(self._heap)
            self._cancelled = 0

    def first_revision(self, default: int) -> int:
        """Return the lowest revision that a watcher waits for, or `default` if there is none."""
        heap = self._heap
        while heap and heap[0][2] not in self._active:
            heapq.heappop(heap)
            self._cancelled -= 1
        return heap[0][0] if heap else default

    def after(self, revision: int, count: int) -> list[Watcher]:
        """Return up to `count` watchers that start after a revision."""
        found = (one for start, _, one in self._heap if start > revision and one in self._active)
        return list(islice(found, count))

    def pop_through(self, end: int) -> list[WatchCursor]:
        """Remove and return the watchers that start at or before revision `end`.

        Watchers with the same start revision are returned in one cursor.
        """
        heap = self._heap
        if not heap:
            return []
        cursors: dict[int, WatchCursor] = {}
        while heap and heap[0][0] <= end:
            start, _, watcher = heapq.heappop(heap)
            if watcher in self._active:
                cursors.setdefault(start, WatchCursor(start)).index.add(watcher)
            else:
                self._cancelled -= 1
        return list(cursors.values())
