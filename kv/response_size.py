"""Limits a response to 512 MiB, in a way that gives the same outcome on every member.

A limit is needed because a protobuf message cannot exceed 2 GiB, and memory usually runs out before
that. Every member applies each write request, and the request must not fail on only some members.
The limit is therefore checked against the size of the key-value pairs that the request reads, which
is the same on every member, and not against free memory.

If a response exceeds the limit, the client gets an error but the request's writes still take
effect. etcd also keeps the writes when a response is too large to send. machine.py additionally
applies the limit to the combined size of all responses over 64 KiB in one Raft entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trouped.kv.store import KV

RESPONSE_BYTES_MAX: Final = 512 << 20
ROW_BYTES: Final = 64
"""The maximum encoded size of a KeyValue, excluding its key and value."""


class SizeBudget:
    """Tracks how many more bytes one response may hold before it is too large."""

    __slots__ = ("_left",)

    def __init__(self, limit: int | None = None) -> None:
        """`limit` is in bytes, and defaults to RESPONSE_BYTES_MAX."""
        self._left = RESPONSE_BYTES_MAX if limit is None else limit

    @property
    def is_over(self) -> bool:
        """Whether the response has exceeded its limit, so that no more rows should be collected."""
        return self._left < 0

    def takes(self, rows: Sequence[KV], *, keys_only: bool = False) -> bool:
        """Add the size of key-value pairs to the response; return False if it is now too large."""
        values = 0 if keys_only else sum([len(row[1]) for row in rows])
        self._left -= sum([len(row[0]) for row in rows]) + values + ROW_BYTES * len(rows)
        return self._left >= 0
