"""An optimisation: keeps the memory of large responses for reuse while more of them are requested.

glibc returns the top of the heap to the kernel as soon as it is free. Each large response would
then be built in new pages, and faulting those in can take as long as reading the keys. The gateway
keeps its free memory instead, and returns it once no large response has been sent for a while.
With another C library, this module does nothing.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Final

LARGE_BYTES: Final = 64 << 10
KEPT_BYTES_MAX: Final = 256 << 20
KEPT_AT_REST_BYTES: Final = 4 << 20
"""Also the size above which an allocation gets a mapping of its own, outside the heap."""
KEEP_SECONDS: Final = 2.0

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_LIBC: Final = ctypes.CDLL(None)


class HeapReserve:
    """Sets how much free memory the process keeps. `later(seconds, callback)` starts a timer."""

    def __init__(self, later: Callable[[float, Callable[[], None]], None]) -> None:
        self._later = later
        self._keeping = False
        self._needed = False

    def responded(self, size: int) -> None:
        """Note that a response of `size` bytes has been queued."""
        if size < LARGE_BYTES or not hasattr(_LIBC, "malloc_trim"):
            return
        self._needed = True
        if not self._keeping:
            self._keeping = True
            _LIBC.mallopt(_M_MMAP_THRESHOLD, KEPT_AT_REST_BYTES)
            _LIBC.mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
            self._check()

    def _check(self) -> None:
        if self._needed:
            self._needed = False
            self._later(KEEP_SECONDS, self._check)
        else:
            self._keeping = False
            _LIBC.mallopt(_M_TRIM_THRESHOLD, KEPT_AT_REST_BYTES)
            _LIBC.malloc_trim(0)
