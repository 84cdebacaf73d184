"""Keep-alives of TCP for connections that are made here, as Go's: 15 s, 15 s, 9 times.

Without them nobody notices that the machine at the other end has gone, while nothing is sent there.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Final

SECONDS: Final = 15
PROBES: Final = 9


def keep_alive(transport: asyncio.BaseTransport) -> None:
    """Have a connection end whose peer's machine has gone. One by a unix socket needs nothing."""
    connection = transport.get_extra_info("socket")
    if connection is not None and connection.family != socket.AF_UNIX:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES)
