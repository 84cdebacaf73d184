"""Who was refused at a peer port, and who would not link: one line a minute for a host and cause.

Threads that make connections note it; the actor's thread writes the lines.
"""

from __future__ import annotations

import socket
import threading
import time
from collections import deque
from typing import Final

from trouped.transport.local.log import Logger

GUEST_REFUSED: Final = "rejected connection on peer endpoint"
PEER_REFUSED: Final = "refused to link with a peer"
TOLD_SECONDS: Final = 60.0
"""The same of the same host is told again after this."""
TOLD_MAX: Final = 256


def remote_of(connection: socket.socket) -> tuple[str, int]:
    """Return (address, port) of the other side; ("", 0) if it has none, or is gone."""
    try:
        remote = connection.getpeername()
    except OSError:
        return "", 0
    if not isinstance(remote, tuple):
        return "", 0
    return remote[0].removeprefix("::ffff:"), remote[1]


class RefusalLog:
    """See the module docstring."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._told: dict[tuple[str, str, str], float] = {}
        self._lines: deque[tuple[str, str, str]] = deque(maxlen=TOLD_MAX)

    def note(self, msg: str, why: str, address: str, port: int) -> None:
        """Have it written down, unless it was a moment ago. Any thread may."""
        now = time.monotonic()
        with self._lock:
            if now < self._told.get((address, msg, why), 0.0):
                return
            if len(self._told) >= TOLD_MAX:
                self._told.clear()
            self._told[address, msg, why] = now + TOLD_SECONDS
        place = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
        self._lines.append((msg, place, why))

    def write(self, log: Logger) -> None:
        """Write what was noted since the last call."""
        while self._lines:
            msg, place, why = self._lines.popleft()
            log.warning(msg, **{"remote-addr": place, "error": why})
