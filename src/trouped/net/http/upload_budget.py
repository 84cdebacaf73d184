"""Bounds the memory of the large requests (*uploads*) that a server's connections receive at once.

An upload earns memory by sending; what it announces earns nothing. It starts with a free allowance.
When most of its allowance has arrived, it asks for the next *step*, which multiplies the allowance.
Until that is granted, its connection applies backpressure.

Quick and slow uploads have separate *lanes*, so that quick ones do not queue behind slow ones. The
time that the free allowance took to arrive decides the lane. A lane's oldest upload may exceed the
capacity, so half-received requests cannot deadlock.

No memory bound can hold if clients may keep their memory for ever. While uploads wait, therefore:

- A quick upload that is late with its step moves to the slow lane. If that has no room, the upload
  is refused once it takes REFUSAL_SECONDS for RENEWAL_BYTES.
- If the slow lane is full, its stalled uploads are refused.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

GROWTH: Final = 5
"""Each step costs an HTTP/2 client a round trip. Two steps lead from 64 KiB to etcd's 1.5 MiB."""
QUICK_START_SECONDS: Final = 0.05
QUICK_STEP_SECONDS: Final = 0.2
REFUSAL_SECONDS: Final = 1.0
RENEWAL_BYTES: Final = 128 * 1024
"""Steps grow, so a fixed time for each would refuse steady clients on ordinary links."""
STALL_SECONDS: Final = 5.0
PROGRESS_BYTES: Final = 16 * 1024
"""An upload has stalled if it may send, but takes STALL_SECONDS for this much."""
POLL_SECONDS: Final = 0.01


@dataclass(eq=False, slots=True)
class Upload:
    """One request that is being received."""

    connection: Hashable
    size: int
    """The announced length, or else the greatest that is accepted."""
    allowed: int
    on_allowed: Callable[[], None]
    """Called when `allowed` has grown."""
    refuse: Callable[[], None]
    """Fails the request and frees its memory."""
    step_at: float
    """When the request began, or `allowed` last grew."""
    waits: bool = False
    charged: int = 0
    lane: _Lane | None = None
    progress_at: float = 0.0
    progress_bytes: int = 0
    renewed_at: float = 0.0
    renewed_bytes: int = 0


@dataclass(eq=False, slots=True)
class _Lane:
    admitted: dict[Upload, None] = field(default_factory=dict)  # oldest first
    charged: int = 0  # the sum over `admitted`
    # The uploads that wait for their first step, by connection. Connections take turns.
    queues: dict[Hashable, dict[Upload, None]] = field(default_factory=dict)
    # Every other turn is the last connection's, which thus passes a crowd that has since stalled.
    serves_last: bool = False

    @property
    def has_waiters(self) -> bool:
        return bool(self.queues) or any(upload.waits for upload in self.admitted)

    def add(self, upload: Upload) -> None:
        upload.lane = self
        self.admitted[upload] = None
        self.charged += upload.charged

    def remove(self, upload: Upload) -> None:
        upload.lane = None
        if upload in self.admitted:
            del self.admitted[upload]
            self.charged -= upload.charged
            return
        del self.queues[upload.connection][upload]
        if not self.queues[upload.connection]:
            del self.queues[upload.connection]


class UploadBudget:
    """Grants the steps of uploads, up to `capacity` bytes in each lane.

    Uploads that move to the slow lane may fill it to twice the capacity. While `is_congested()` is
    true, no upload gets a step.
    """

    def __init__(
        self,
        capacity: float,
        is_congested: Callable[[], bool],
        clock: Callable[[], float],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        self._capacity = capacity
        self._is_congested = is_congested
        self.clock = clock
        self._call_later = call_later
        self._quick, self._slow = _Lane(), _Lane()
        self._is_polling = False

    def arrived(self, upload: Upload, received: int) -> None:
        """Note that `received` bytes of an upload have arrived so far."""
        now = self.clock()
        if received >= upload.progress_bytes + PROGRESS_BYTES:
            upload.progress_at, upload.progress_bytes = now, received
        if received >= upload.renewed_bytes + RENEWAL_BYTES:
            upload.renewed_at, upload.renewed_bytes = now, received
        if upload.waits or upload.allowed >= upload.size or 4 * received < 3 * upload.allowed:
            return
        upload.waits = True
        if upload.lane is None:
            is_quick = now - upload.step_at <= QUICK_START_SECONDS
            upload.lane = self._quick if is_quick else self._slow
            upload.lane.queues.setdefault(upload.connection, {})[upload] = None
        self._serve(upload.lane)
        if upload.waits:
            self._poll_later()

    def release(self, *uploads: Upload) -> None:
        """Forget uploads that are complete or cancelled, and pass their memory on."""
        for upload in uploads:
            if upload.lane is not None:
                upload.lane.remove(upload)
        self._serve(self._quick)
        self._serve(self._slow)

    def _serve(self, lane: _Lane) -> None:
        """Grant the steps that fit, first to the uploads that hold memory already."""
        for upload in lane.admitted:
            if upload.waits:
                if not self._fits(lane, upload):
                    return
                self._grant(lane, upload)
        while lane.queues:
            connection = next(reversed(lane.queues) if lane.serves_last else iter(lane.queues))
            queue = lane.queues[connection]
            upload = next(iter(queue))
            if not self._fits(lane, upload):
                return
            del lane.queues[connection], queue[upload]
            if queue:
                lane.queues[connection] = queue
            lane.serves_last = not lane.serves_last
            lane.add(upload)
            self._grant(lane, upload)

    def _fits(self, lane: _Lane, upload: Upload) -> bool:
        if self._is_congested():
            return False
        is_oldest = next(iter(lane.admitted), upload) is upload
        return is_oldest or lane.charged + _next_step(upload) <= self._capacity

    def _grant(self, lane: _Lane, upload: Upload) -> None:
        step = _next_step(upload)
        lane.charged += step
        upload.charged += step
        upload.allowed += step
        upload.waits = False
        upload.step_at = upload.progress_at = upload.renewed_at = self.clock()
        upload.on_allowed()

    def _poll_later(self) -> None:
        if not self._is_polling:
            self._is_polling = True
            self._call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        """Make room for the waiting uploads, and notice the end of a congestion."""
        self._is_polling = False
        quick, slow, now = self._quick, self._slow, self.clock()
        refused = []
        if slow.has_waiters or slow.charged > self._capacity:
            refused += [u for u in _sending(slow) if now - u.progress_at >= STALL_SECONDS]
        for upload in _sending(quick) if quick.has_waiters else ():
            if now - upload.step_at < QUICK_STEP_SECONDS:
                continue
            if slow.charged <= 2 * self._capacity:
                quick.remove(upload)
                slow.add(upload)
            elif now - upload.renewed_at >= REFUSAL_SECONDS:
                refused.append(upload)
        self.release(*refused)
        for upload in refused:
            upload.refuse()
        if quick.has_waiters or slow.has_waiters:
            self._poll_later()


def _next_step(upload: Upload) -> int:
    return min(upload.size, GROWTH * upload.allowed) - upload.allowed


def _sending(lane: _Lane) -> list[Upload]:
    return [upload for upload in lane.admitted if not upload.waits]
