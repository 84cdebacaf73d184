"""Serialises the ResponseHeader that precedes the body of every response.

A serialised protobuf message is the concatenation of its fields, so the header (field 1 of every
response) and the body can be joined without parsing either.
"""

from __future__ import annotations

from typing import Final

from trouped.raft.varint import varint

_LOWEST: Final = [bytes((bits | 0x80,)) for bits in range(0x80)]
"""The first byte of a multi-byte varint, indexed by the value's lowest seven bits."""


class HeaderWriter:
    """Serialises the response headers of one member."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._prefix = b"\x08" + varint(cluster_id) + b"\x10" + varint(member_id)
        self._term = -1
        self._upper = -1
        self._before = self._after = b""
        self.term = 0

    def __call__(self, revision: int) -> bytes:
        """Return a response's header field: the IDs, `revision` (omitted if 0) and the term."""
        # Successive revisions usually differ only in their lowest seven bits, so the bytes before
        # and after those bits are cached.
        upper = revision >> 7
        if upper == self._upper and self.term == self._term:
            return self._before + _LOWEST[revision & 0x7F] + self._after
        suffix = b"\x20" + varint(self.term) if self.term else b""
        if upper <= 0:
            middle = b"\x18" + varint(revision) if revision else b""
            return self._field_start(len(middle) + len(suffix)) + middle + suffix
        self._upper, self._term = upper, self.term
        self._after = varint(upper) + suffix
        self._before = self._field_start(2 + len(self._after)) + b"\x18"
        return self(revision)

    def _field_start(self, size: int) -> bytes:
        """Return the start of a serialised header: its tag, length, cluster ID and member ID.

        `size` is the number of bytes that the caller will append for the revision and the term.
        """
        size += len(self._prefix)
        assert size < 0x80
        return b"\x0a" + bytes((size,)) + self._prefix
