"""Reads a TCP connection's retransmissions and unread bytes from the kernel."""

from __future__ import annotations

import fcntl
import socket
import sys
import termios
from struct import Struct
from typing import Final

_FIELDS: Final = Struct("=100xI52xI56xI")
"""`tcpi_total_retrans`, `tcpi_data_segs_out` and `tcpi_dsack_dups` of Linux's `struct tcp_info`."""


def segments(connection: socket.socket) -> tuple[int, int]:
    """Return the segments sent with data, and those retransmitted; zeros if that is unknown.

    A retransmission that the receiver reports as a duplicate is left out. It shows only that an
    acknowledgement was late, as it is on a busy host.
    """
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _FIELDS.size)
    except OSError:  # not a TCP socket
        return 0, 0
    resent, sent, needless = _FIELDS.unpack(info) if len(info) == _FIELDS.size else (0, 0, 0)
    return sent, max(0, resent - needless)


def unread_bytes(connection: socket.socket) -> int:
    """Return how many received bytes wait in the kernel; 0 if the socket is closed."""
    try:
        return int.from_bytes(fcntl.ioctl(connection, termios.FIONREAD, bytes(4)), sys.byteorder)
    except (OSError, ValueError):
        return 0
