"""Applies the upload budget (upload_budget.py) to one HTTP/2 connection, by flow control.

A request is *large* if it is longer than a stream's initial flow-control window. Its window then
opens only as far as the budget allows. Small requests and open streaming calls are never delayed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from trouped.net.http.http2 import Http2Connection
from trouped.net.http.upload_budget import Upload, UploadBudget


class Uploads:
    """The large requests that one HTTP/2 connection is receiving. `mark()` asks for a flush."""

    __slots__ = ("_budget", "_http2", "_mark", "_window", "streams")

    def __init__(
        self, http2: Http2Connection, window: int, budget: UploadBudget, mark: Callable[[], None]
    ) -> None:
        self._http2 = http2
        self._window = window
        self._budget = budget
        self._mark = mark
        self.streams: dict[int, Upload] = {}

    def arrived(
        self, stream_id: int, received: int, size: int, refuse: Callable[[int], None]
    ) -> None:
        """Note that `received` bytes of a request of `size` bytes have arrived.

        `refuse(stream_id)` is called if the request must give up its memory.
        """
        upload = self.streams.get(stream_id)
        if upload is None:
            if size <= self._window:
                return
            upload = self.streams[stream_id] = Upload(
                self,
                size,
                allowed=self._window,
                on_allowed=partial(self._open_window, stream_id),
                refuse=partial(refuse, stream_id),
                step_at=self._budget.clock(),
            )
            self._http2.set_stream_window(stream_id, 0)
        self._budget.arrived(upload, received)

    def _open_window(self, stream_id: int) -> None:
        # A size of 0 takes back nothing that the client may send, but stops libnghttp2 from
        # renewing the window. From an increase, libnghttp2 subtracts the earlier decrease.
        upload = self.streams[stream_id]
        if upload.allowed < upload.size:
            self._http2.set_stream_window(stream_id, upload.allowed)
            self._http2.set_stream_window(stream_id, 0)
        else:
            self._http2.set_stream_window(stream_id, upload.size + self._window)
        self._mark()

    def release(self, stream_id: int) -> None:
        """Remove a request that is complete or cancelled, if it is large."""
        if (upload := self.streams.pop(stream_id, None)) is not None:
            self._budget.release(upload)

    def lost(self) -> None:
        """Remove all requests, because the client has disconnected."""
        if self.streams:
            self._budget.release(*self.streams.values())
            self.streams.clear()
        self._mark = lambda: None  # breaks a reference cycle; the garbage collector may be disabled
