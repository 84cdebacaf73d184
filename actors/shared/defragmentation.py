"""The compactor's other job: paces a defragmentation, which all who ask meanwhile share.

Gateways ask by a word of theirs: the number of the run whose end their callers wait for. So nothing
is lost with an actor that is killed: a run goes on to its end though nobody waits any more, and a
new compactor begins the one that is still asked for.

What a compaction has left to prune is pruned first: it is what the space is to be got from. The
file is shortened now and then, so that a disk which is told what is freed (`discard`) is not busy
with all of it at once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.actors.messages import Vacuum, Vacuuming
from trouped.actors.metrics.histograms import defragmentations
from trouped.actors.shared.compactor_state import CompactorStateWriter
from trouped.actors.shared.gateway_state import gateway_states
from trouped.transport.local.log import Logger
from trouped.transport.shm.table import SharedTable

CHECKPOINT_PAUSE_SECONDS: Final = 0.05
PIECE_SLICES: Final = 32
"""Slices, of a megabyte at most, after which the file is shortened."""
PIECE_WAITS_MAX: Final = 4
"""For a checkpoint: whoever holds it up then, more pages are moved first."""
STANDING_SECONDS_MAX: Final = 30.0
"""How long to wait for a checkpoint that a reader holds up, or a disk."""


class Defragmentation:
    """One run at a time, in slices the applier does between two batches. Times are monotonic."""

    def __init__(
        self, shm: SharedTable, order: Callable[[Vacuum], bool], log: Logger, pause: float
    ) -> None:
        """`order` sends to the applier; `pause` in seconds after each slice."""
        self._shared = CompactorStateWriter(shm)
        self._gateways = gateway_states(shm)
        self._order = order
        self._log = log
        self._pause = pause
        self._took = defragmentations(shm)
        self._running = False
        self._in_flight = False
        self._shorten = False
        self._is_moved = False  # no free page is left
        self._slices = 0  # since the file was shortened
        self._waits = 0
        self._began = 0.0
        self._moved = 0.0
        self._next = 0.0
        self._shared.defrag_inflight = 0

    @property
    def running(self) -> bool:
        """Whether a run is under way."""
        return self._running

    def look(self, now: float, *, prunes: bool) -> None:
        """Begin a run that is asked for; order the next slice unless history is being pruned."""
        if not self._running and self._is_asked_for():
            self._begin(now)
        if not self._running or self._in_flight:
            return
        if prunes:
            self._moved = now
        elif now >= self._next:
            self._in_flight = self._order(Vacuum(self._shorten))

    def lost(self) -> None:
        """The applier is new, or a message was lost: the slice in flight is asked for again."""
        self._in_flight = False

    def vacuumed(self, outcome: Vacuuming, now: float) -> float:
        """One slice is over; return when the next is due."""
        self._in_flight = False
        self._next = now + self._pause
        if not self._running:
            return self._next
        if outcome == Vacuuming.WAITS:
            self._next = now + max(self._pause, CHECKPOINT_PAUSE_SECONDS)
            self._waits += 1
            if self._shorten and not self._is_moved:
                if self._waits >= PIECE_WAITS_MAX:
                    self._move_on()
            elif now - self._moved >= STANDING_SECONDS_MAX:
                self._end(outcome, now)
            return self._next
        self._moved = now
        if outcome == Vacuuming.GOES_ON:
            self._slices += 1
            if self._slices >= PIECE_SLICES:
                self._shorten, self._waits = True, 0
        elif outcome == Vacuuming.DONE and not self._is_moved:
            if self._shorten:
                self._move_on()
            else:
                self._is_moved = self._shorten = True
            self._next = now
        else:
            self._end(outcome, now)
        return self._next

    def _move_on(self) -> None:
        self._shorten, self._slices = False, 0

    def _is_asked_for(self) -> bool:
        ended = self._shared.defrags_ended
        return any(gateway.defrag_awaited > ended for gateway in self._gateways)

    def _begin(self, now: float) -> None:
        self._running = True
        self._is_moved = False
        self._move_on()
        self._began = self._moved = now
        self._shared.defrag_inflight = 1
        self._log.info("starting defragment")

    def _end(self, outcome: Vacuuming, now: float) -> None:
        self._running = False
        took = now - self._began
        self._took.observe(took)
        self._shared.defrag_inflight = 0
        self._shared.end_defrag(outcome)
        if outcome == Vacuuming.DONE:
            self._log.info("finished defragment", took=f"{took:.6f}s")
        else:
            self._log.warning("failed to defragment", error=outcome.name, took=f"{took:.6f}s")
