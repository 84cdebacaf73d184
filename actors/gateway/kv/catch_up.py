"""Lets a request wait briefly until a lazily replicated follower has caught up with its leader.

A follower whose clients follow nothing may lag by LAZY_SECONDS (runtime/batching.py). A watch that
starts "now" would then begin before the client's own last write. It therefore waits for a
linearizable read, but not for long, because a watch must also work without a quorum.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.kv.errors import Status

CATCH_UP_SECONDS: Final = 0.25


class CatchUp:
    """Stands in for the call of a linearizable read, and calls `done` once, whatever happens."""

    def __init__(self, done: Callable[[], None]) -> None:
        self._done = done
        self.closed = False

    def end(self) -> None:
        """Stop waiting, because the read was served or is taking too long."""
        if not self.closed:
            self.closed = True
            self._done()

    def fail(self, _: Status) -> None:
        """Stop waiting, because the read has failed."""
        self.end()

    abort = end
