"""Heads of HTTP/1.1 requests that have been seen before, so that they need no parser again.

What a client says of itself is the same with each request: only the first line and the body
differ. So the rest of a head is looked up among those that the parser has read lately. What comes
in pieces, or with anything unusual, is the parser's in any case.
"""

from __future__ import annotations

import re
from typing import Final

from trouped.net.http.http2 import Limits

HEADS_MAX: Final = 256
HEAD_BYTES_MAX: Final = 1024
_LINE: Final = re.compile(rb"(GET|PUT|POST|DELETE) (/[\w/.~%?=&+-]*) HTTP/1\.1(?=\r\n)")
_END: Final = b"\r\n\r\n"
_UNUSUAL: Final = frozenset(("transfer-encoding", "upgrade", "expect"))

Known = tuple[str, bytes, dict[str, str], bytes]
"""Method, target, headers and body of a request."""


class HeaderCache:
    """A few heads, and how long the bodies are that they announce."""

    __slots__ = ("known",)

    def __init__(self) -> None:
        self.known: dict[bytes, tuple[dict[str, str], int]] = {}

    def find(self, data: bytes, limits: Limits) -> Known | None:
        """Return the request that `data` is, if it is a whole one with a known head."""
        end = data.find(_END)
        line = _LINE.match(data)
        if line is None or end < 0:
            return None
        known = self.known.get(data[line.end() : end])
        if known is None or known[1] != len(data) - end - 4 or end > limits.http1_header_bytes_max:
            return None
        method, target = line.groups()
        return method.decode(), target, known[0], data[end + 4 :]

    def learn(self, data: bytes, headers: dict[str, str], body_bytes: int) -> None:
        """Note the head of a request that was parsed, kept its connection and was all of `data`."""
        end, line = data.find(_END), _LINE.match(data)
        if line is None or end - line.end() > HEAD_BYTES_MAX or headers.keys() & _UNUSUAL:
            return
        if body_bytes == len(data) - end - 4:
            if len(self.known) >= HEADS_MAX:
                self.known.clear()
            self.known[data[line.end() : end]] = headers, body_bytes
