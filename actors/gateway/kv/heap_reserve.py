"""An optimisation: keeps the memory of large responses for reuse while more of them are requested.

glibc returns the top of the heap to the kernel as soon as it is free. Each large response would
then be built in new pages, and faulting those in can take as long as reading the keys. The gateway
keeps its free memory instead, and returns it once no large response has been sent for a while.
The same timer shrinks the cache of serialized keys, which is all that it does with another C
library.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.actors.runtime.free_memory import KEPT_AT_REST_BYTES, keep_free
from trouped.storage.read.piece_cache import PieceCache

LARGE_BYTES: Final = 64 << 10
KEPT_BYTES_MAX: Final = 256 << 20
KEEP_SECONDS: Final = 2.0


class HeapReserve:
    """Sets how much free memory the process keeps. `later(seconds, callback)` starts a timer."""

    def __init__(
        self, later: Callable[[float, Callable[[], None]], None], cache: PieceCache
    ) -> None:
        self._later = later
        self._cache = cache
        self._keeping = False
        self._needed = False

    def responded(self, size: int) -> None:
        """Note that a response of `size` bytes has been queued."""
        self._needed |= size >= LARGE_BYTES
        if not self._keeping and (self._needed or self._cache.needs_aging):
            self._keeping = True
            keep_free(KEPT_BYTES_MAX)
            self._later(KEEP_SECONDS, self._check)

    def _check(self) -> None:
        self._cache.age()
        if self._needed or self._cache.needs_aging:
            self._needed = False
            self._later(KEEP_SECONDS, self._check)
        else:
            self._keeping = False
            keep_free(KEPT_AT_REST_BYTES)
