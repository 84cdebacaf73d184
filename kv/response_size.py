"""Limits the size of responses, in the same way on every member.

A protobuf message cannot exceed 2 GiB, and memory usually runs out before that. Every member
applies each request, and the request must not fail on only some of them. The limit is therefore
checked against the size of the key-value pairs read, which is the same on every member.

If a response exceeds the limit, the client gets an error but the request's writes still take
effect. The same happens in etcd, where sending the response fails. machine.py also applies the
limit to the total size of the large responses in one Raft entry.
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
