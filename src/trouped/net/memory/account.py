"""The one account of everything that a process holds for its clients.

Connections charge it for every API (charges.py). Connections, streams and watchers are *kept*
memory, and may take 13/16 of the capacity. The rest is for *traffic*: open requests, and responses
that are being built or have not been read.

    16ths of the memory for traffic
     5  for large requests; further ones wait by flow control
     7  for other requests, and the first 64 KiB of those that wait; further ones are refused
    13  *full*: clients that move no data for STALLED_SECONDS are disconnected
    15  *nearly overflowing*: they get STALLED_SECONDS_MIN
    17  producers of output pause

The *ceiling* is 18/16 of the whole capacity. There, all but short calls are refused, and a producer
that has not paused is ended.

A connection reaches each limit the sooner, the more it holds (`_fits`). Greedy clients therefore
leave room for modest ones.
"""

from collections.abc import Callable
from typing import Final, Protocol

from trouped.environment import env

METRICS_BYTES: Final = 8 << 20
"""The capacity of a metrics port, which has an account apart. It may need no certificate, so it
must not take the clients' memory. Nor may clients keep a liveness probe out."""
MODEST_BYTES: Final = 256 << 10
"""A connection that holds this much may use half of the reserve below a limit."""
FEW_REQUESTS_BYTES: Final = 8 << 10
"""A connection may always have this much of requests, which is a few short calls."""
REQUESTS_BYTES_MAX: Final = 512 << 20
"""More requests of either kind would only time out, however much memory there is."""
STEP_BYTES: Final = 32 << 20
"""Bounds the output between two flushes, so that a large fan-out lets other clients be served."""
STALLED_SECONDS: Final = 5.0
STALLED_SECONDS_MIN: Final = 1.0
POLL_SECONDS: Final = 0.01
LATE_SECONDS: Final = 0.5
"""A poll this late shows that the process itself has stalled, which is not its clients' fault."""
COPIES_BYTES: Final = 12 << 20
"""What a process needs to read, encode and queue its next few large values."""


class Holder(Protocol):
    """A connection that may have unsent output or an incomplete request: a `charges.Share`."""

    requests: int
    unsent: int
    incomplete: int
    moved_at: float
    waits_for_turn: bool

    def measure(self, now: float) -> bool:
        """Update the fields, and return whether the connection must still be observed."""

    def drop(self) -> None:
        """Disconnect the client."""


def _fits(total: int, limit: int, reserve: int, own: int) -> bool:
    """Whether `total` bytes are within `limit`, for a connection whose part of them is `own`.

    The `reserve` below the limit is open to a connection as far as it holds little.
    """
    return total + reserve * own // (own + MODEST_BYTES) <= limit


class Account:
    """The memory of one process's clients, in bytes."""

    def __init__(
        self,
        capacity: int,
        later: Callable[[float, Callable[[], None]], object],
        warn: Callable[..., None],
    ) -> None:
        self.capacity = capacity
        self._later = later
        self._warn = warn
        self.kept = 0
        self.requests = 0
        self.uploads = 0
        """What large requests have been granted. `requests` has all other input."""
        self.output = 0
        """The result of the last `measure`, plus what has been queued since."""
        self.step = 0
        """The output that has been allowed since the last flush."""
        self.holders: dict[Holder, None] = {}
        self.waiting_uploads: dict[Callable[[], None], None] = {}  # by what asks again
        self.is_full = self.is_nearly_overflowing = False
        self._producers: dict[Callable[[], None], int] = {}  # paused, with their next size
        self._is_polling = False
        self._measured_at = 0.0
        self._growth = 0  # since the last `measure`
        self._ample_growth = 0  # up to which no request or output can reach a limit
        self._kept_elsewhere = self._used_elsewhere = 0
        self._processes = 1  # that divide the memory for requests

    @property
    def traffic_capacity(self) -> int:
        """The memory for requests and responses."""
        return max(self.capacity - self.kept - self._kept_elsewhere, self.capacity // 16)

    @property
    def is_idle(self) -> bool:
        """Whether memory is plentiful and nothing waits, so that the next `tick` is not urgent."""
        return not (self.is_full or self._producers or self._is_crowded())

    def _is_crowded(self) -> bool:
        """Whether requests are short of memory."""
        return bool(self.waiting_uploads) or self.requests > self.traffic_capacity // 4

    def _traffic(self) -> int:
        return self.requests + self.uploads + self.output + self._used_elsewhere

    def grow(self, size: int) -> bool:
        """Note that `size` bytes are about to be taken. Return whether they need no other check.

        The account is measured whenever a 64th of it has been taken.
        """
        self._growth += size
        if self._growth < self._ample_growth:
            return True
        if self._growth > self.capacity // 64:
            self.measure()
        return False

    # --- admission. `own` is what the connection would hold of that kind. -------------------------

    def may_keep(self, size: int, own: int) -> bool:
        """Return whether there is room for another connection, stream or watcher."""
        self.grow(size)
        unit, kept = self.capacity // 16, self.kept + self._kept_elsewhere
        return _fits(kept + size, 13 * unit, unit, own) and self.may_take(own)

    def may_receive(self, size: int, own: int) -> bool:
        """Return whether there is room for `size` more bytes of requests, after a `grow`."""
        if own <= FEW_REQUESTS_BYTES:
            return True
        limit = self._requests_limit(7)
        return _fits(self.requests + size, limit, limit // 8, own) and self.may_take(own)

    def may_upload(self, size: int, own: int) -> bool:
        """Return whether a large request may arrive in full. One always may, if memory allows."""
        limit = self._requests_limit(5)
        if self.uploads and not _fits(self.uploads + size, limit, limit // 4, own):
            return False
        self.grow(size)
        return self.may_take(own)

    def _requests_limit(self, sixteenths: int) -> int:
        return min(self.traffic_capacity * sixteenths // 16 // self._processes, REQUESTS_BYTES_MAX)

    def may_take(self, own: int) -> bool:
        """Return whether the use is below the ceiling, which holds for every kind of memory."""
        unit = self.capacity // 16
        return _fits(self.kept + self._kept_elsewhere + self._traffic(), 18 * unit, unit, own)

    def may_produce(self, size: int, own: int, resume: Callable[[], None]) -> bool:
        """Return whether a producer may queue `size` bytes. If not, `resume` is called later."""
        is_ample = self.step < STEP_BYTES // 2 and self._growth + self.step < self._ample_growth
        if is_ample or self._has_room(self.step, own):
            self.step += size
            return True
        self._producers[resume] = size
        self.poll_soon()
        return False

    def _has_room(self, step: int, own: int) -> bool:
        unit = self.traffic_capacity // 16
        return _fits(step, STEP_BYTES, STEP_BYTES // 2, own) and _fits(
            self._traffic() + step, 17 * unit, unit, own
        )

    # --- upkeep -----------------------------------------------------------------------------------

    def measure(self) -> None:
        """Count the unsent output, and compare the use with the capacity."""
        now, self._growth = env.monotonic(), 0
        pause, self._measured_at = now - self._measured_at, now
        is_late = pause > LATE_SECONDS and not self.is_idle
        for share in self.holders:
            if is_late or share.waits_for_turn:  # neither is the client's fault
                share.moved_at = min(now, share.moved_at + pause)
        self.holders = {share: None for share in self.holders if share.measure(now)}
        unsent = sum(share.unsent for share in self.holders)
        self.output = unsent + min(unsent, COPIES_BYTES, self.capacity // 16)
        self._look_elsewhere()
        self.is_full = self._traffic() > self.traffic_capacity * 13 // 16
        self.is_nearly_overflowing = self._traffic() > self.traffic_capacity * 15 // 16
        self._ample_growth = min(
            self.capacity // 64,
            self._requests_limit(7) // 2 - self.requests,
            self.traffic_capacity // 2 - self._traffic(),
        )
        if not self.is_idle:
            self.poll_soon()

    def _look_elsewhere(self) -> None:
        """Update the use of whatever else shares the capacity."""

    def poll_soon(self) -> None:
        """Call `tick` until the account is idle."""
        if not self._is_polling:
            self._is_polling = True
            self._later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._is_polling = False
        self.tick(env.monotonic())
        if not self.is_idle:
            self.poll_soon()

    def tick(self, now: float) -> None:
        """Free memory if it is short, and resume what waits for it."""
        self.measure()
        self._make_room(now)
        for ask in list(self.waiting_uploads):
            ask()
        self.step = step = 0
        for resume, size in list(self._producers.items()):
            if not self._has_room(step, size):
                break
            step += size
            del self._producers[resume]
            resume()

    def _excess(self) -> int:
        """Return by how much the use exceeds *full*."""
        return self._traffic() - self.traffic_capacity * 13 // 16

    def _make_room(self, now: float) -> None:
        """Disconnect the stalled clients whose memory is needed, the largest first."""
        excess = self._excess()
        if excess <= 0 and not self._is_crowded():
            return
        cutoff = now - (STALLED_SECONDS_MIN if self.is_nearly_overflowing else STALLED_SECONDS)
        stalled = [share for share in self.holders if share.moved_at <= cutoff]
        dropped = 0
        for share in sorted(stalled, key=lambda share: share.unsent, reverse=True):
            if share.incomplete or share.requests > MODEST_BYTES or (excess > 0 and share.unsent):
                excess -= share.unsent
                dropped += 1
                share.drop()
        if dropped:
            self._warn("memory for clients is short; disconnected stalled ones", clients=dropped)
