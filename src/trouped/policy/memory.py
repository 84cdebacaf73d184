"""Divides a member's memory between its actors and the responses to clients."""

from __future__ import annotations

from typing import Final

ACTORS_BYTES: Final = 176 << 20
"""What the processes other than gateways take under a load of writes, with their caches full."""
GATEWAY_BYTES: Final = 40 << 20
"""What a gateway takes apart from responses, with the caches of its database connections full."""
UNKNOWN_BYTES: Final = 1 << 40


def needed_bytes(gateways: int) -> int:
    """Return the least memory with which a member is safe from the OOM killer under load."""
    return ACTORS_BYTES + gateways * GATEWAY_BYTES


def response_capacity(memory_bytes: int, gateways: int) -> int:
    """Return the memory that all gateways together may use for responses.

    A part of the spare memory is left for fragmentation and for the kernel's socket buffers. A
    member that has nothing to spare must still serve pages. A `memory_bytes` of 0 means unknown.
    """
    memory_bytes = memory_bytes or UNKNOWN_BYTES
    return max((memory_bytes - needed_bytes(gateways)) * 80 // 100, memory_bytes // 8)
