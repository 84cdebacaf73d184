"""Keeps the responses that a member's gateways build and send within the member's memory.

The *capacity* is what remains of the member's memory limit, or of the machine's memory, after the
needs of its actors. The gateways share it: each publishes its use in shared memory. The use is made
up of lists that are being built, caches, and output that clients have not read (net/backlog.py).

    use, in 16ths
    12    the most that one list may take; a larger one is refused
    13    *full*: caches are emptied, large lists take turns (list_queue.py), and clients that have
          read nothing for STALLED_SECONDS lose their output
    15    *nearly overflowing*: small lists take turns too, and clients get STALLED_SECONDS_MIN
    16    *overflowing*: all but the smallest responses to reads and watches wait

The use is measured whenever it has grown by 1/64 of the capacity, and on each tick. With ample
memory, a request therefore costs a few additions at most.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from trouped.actors.gateway.list_queue import ListQueue
from trouped.actors.gateway.other_gateway import OtherGateway
from trouped.actors.runtime.free_memory import return_to_kernel
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.environment import env
from trouped.net.backlog import Backlog

STALLED_SECONDS: Final = 5.0
STALLED_SECONDS_MIN: Final = 1.0
RESIZE_SECONDS: Final = 5.0
"""How often the memory limit is read again while responses take memory."""
COPIES_BYTES: Final = 12 << 20
"""What a gateway needs to read, encode and queue its next few large values."""


class ResponseMemory:
    """One gateway's part in the accounting."""

    def __init__(
        self,
        read_capacity: Callable[[], int],
        own: GatewayStateWriter,
        others: Sequence[OtherGateway],
        warn: Callable[..., None],
    ) -> None:
        """`own` and `others` are the shared-memory values of this and of the other gateways."""
        self._read_capacity = read_capacity
        self._own = own
        self._others = others
        self._warn = warn
        self._held: dict[object, int] = {}
        self._held_bytes = 0
        self._check_held_at = inf
        self._peak = 0  # the published use, which only `tick` lowers
        self._resident = 0  # the highest use since freed memory was returned to the kernel
        self._resize_at = 0.0
        self.capacity = 0
        self.is_full = self.is_nearly_overflowing = False
        self.empty_caches: Callable[[], None] = lambda: None
        self.backlog = Backlog(self.measure)
        self.lists = ListQueue(self, own, others)
        self._resize(env.monotonic())

    @property
    def list_bytes_max(self) -> int:
        """The most memory that one list may take."""
        return self.capacity * 12 // 16

    def hold(self, owner: object, size: int) -> None:
        """Set the memory that `owner` takes. It must set 0 when it is done."""
        self._held_bytes += size - self._held.pop(owner, 0)
        if size:
            self._held[owner] = size
            if self._held_bytes > self._check_held_at:
                self.measure()

    def measure(self) -> None:
        """Publish this gateway's use, and compare that of all gateways with the capacity."""
        backlog, capacity = self.backlog, self.capacity
        backlog.measure(env.monotonic())
        used = self._own_bytes()
        # The allocator may put new responses into fresh pages, although it has freed ones.
        if used < self._resident - capacity // 16 // (1 + len(self._others)):
            return_to_kernel()
            self._resident = used
        self._resident = max(self._resident, used)
        self._own.response_bytes = self._peak = max(self._peak, used)
        used += self._others_bytes()
        self.is_full = used > capacity * 13 // 16
        self.is_nearly_overflowing = used > capacity * 15 // 16
        backlog.is_overflowing = used > capacity
        backlog.check_at = backlog.size + capacity // 64
        self._check_held_at = self._held_bytes + capacity // 64

    @property
    def is_idle(self) -> bool:
        """Whether nothing takes memory or waits for it, so that the next `tick` is not urgent.

        A small peak stays published until memory is short, which may be forever.
        """
        return self.backlog.is_idle and not (self._held or self.lists or self.is_full)

    def tick(self, now: float) -> None:
        """Free memory if it is short, and resume what waits for it."""
        if self.is_idle and not self._peak:
            return
        if now >= self._resize_at:
            self._resize(now)
        self.measure()
        if self._excess() > 0:
            self._make_room(now)
        elif self._peak - self._own_bytes() > self.capacity // 16:
            self._return_freed()
        self.lists.wake_first()
        self.backlog.resume()

    def _excess(self) -> int:
        """Return by how much the published figures, the same for every gateway, exceed *full*."""
        return self._peak + self._others_bytes() - self.capacity * 13 // 16

    def _own_bytes(self) -> int:
        """Return this gateway's use, with an allowance for the copies that its output needs."""
        output = self.backlog.size
        return self._held_bytes + output + min(output, COPIES_BYTES, self.capacity // 16)

    def _others_bytes(self) -> int:
        """Return the use of the other gateways.

        Frozen ones free nothing. They count as one list at most, so that pages and events go on.
        The true use can then exceed the capacity, for which the emptied page caches make room.
        """
        live = frozen = 0
        for other in self._others:
            size = other.response_bytes
            if size and other.is_frozen:
                frozen += size
            else:
                live += size
        return live + min(frozen, self.list_bytes_max)

    def _make_room(self, now: float) -> None:
        self.lists.make_room()
        self._return_freed()
        seconds = STALLED_SECONDS_MIN if self.is_nearly_overflowing else STALLED_SECONDS
        if dropped := self.backlog.drop_stalled(now - seconds, self._excess()):
            self._warn(
                "memory for responses is short; dropped output that clients did not read",
                clients=len(dropped),
                bytes=sum(dropped),
            )

    def _return_freed(self) -> None:
        """Return freed memory to the kernel, and only then offer it to the other gateways."""
        return_to_kernel()  # even if the use is unchanged, because it omits SQLite's page caches
        if (used := self._own_bytes()) < self._peak:
            self._peak = self._resident = used
            self.measure()

    def _resize(self, now: float) -> None:
        self._resize_at = now + RESIZE_SECONDS
        self.capacity = self._read_capacity()
        self.measure()
