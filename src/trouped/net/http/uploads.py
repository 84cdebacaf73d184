"""Flow control that limits how many large requests one HTTP/2 connection receives at a time.

A client interleaves the frames of its concurrent requests, so the requests all complete at about
the same time. Without a limit, the server would have to buffer all of them at once, which would
take unbounded memory.

A request is *large* if it is longer than a stream's initial flow-control window. A large request is
*admitted*, which means that its window is opened, only if all admitted requests fit in
`upload_bytes_max` and the server's budget has room (upload_budget.py). Other large requests wait
with a closed window, first come, first served. Small requests and open streaming calls are never
delayed.
"""

from __future__ import annotations

from trouped.net.http.http2 import NEVER, Http2Connection, Limits
from trouped.net.http.upload_budget import UploadBudget


class Uploads:
    """Decides which large requests of one HTTP/2 connection may be received now, and which wait.

    The owner must call `admit` when the clock reaches `wake_at`.
    """

    __slots__ = ("_budget", "_bytes", "_http2", "_limits", "_waiting", "sizes", "wake_at")

    def __init__(self, http2: Http2Connection, limits: Limits, budget: UploadBudget) -> None:
        self._http2 = http2
        self._limits = limits
        self._budget = budget
        self.sizes: dict[int, int] = {}  # of admitted and waiting requests
        self._waiting: dict[int, None] = {}
        self._bytes = 0  # the sum of the admitted sizes
        self.wake_at = NEVER

    def announce(self, stream_id: int, size: int, now: float) -> None:
        """Record that a stream's request will have `size` bytes, and admit it or make it wait.

        Small requests, and repeated calls for the same stream, are ignored.
        """
        if stream_id in self.sizes or size <= self._limits.stream_window:
            return
        self.sizes[stream_id] = size
        self._waiting[stream_id] = None
        self._admit_in_turn(now)
        if stream_id in self._waiting:
            self._http2.set_stream_window(stream_id, 0)

    def release(self, stream_id: int, now: float) -> None:
        """Remove a request that is complete or cancelled, and admit the next ones."""
        size = self.sizes.pop(stream_id, 0)
        if stream_id in self._waiting:
            del self._waiting[stream_id]
        else:
            self._bytes -= size
            self._budget.release((self, stream_id))
        self._admit_in_turn(now)

    def lost(self) -> None:
        """Remove all requests, because the client has disconnected."""
        for stream_id in self.sizes:
            self._budget.release((self, stream_id))
        self.sizes.clear()
        self._waiting.clear()

    def _admit_in_turn(self, now: float) -> None:
        if not self._waiting or self.wake_at != NEVER:
            return
        if self._budget.has_waiters(now):
            self.wake_at = self._budget.next_try(now)
        else:
            self.admit(now)

    def admit(self, now: float) -> None:
        """Open the flow-control windows of the waiting requests for which there is room."""
        self.wake_at = NEVER
        while self._waiting:
            stream_id = next(iter(self._waiting))
            size = self.sizes[stream_id]
            if self._bytes and self._bytes + size > self._limits.upload_bytes_max:
                return
            if not self._budget.reserve((self, stream_id), size, now):
                self.wake_at = self._budget.next_try(now)
                return
            del self._waiting[stream_id]
            self._bytes += size
            # libnghttp2 subtracts the earlier decrease from an increase before it sends the update.
            self._http2.set_stream_window(stream_id, size + self._limits.stream_window)
