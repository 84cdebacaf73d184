"""Counts which clients have recently got which errors. A successful call never gets here."""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from trouped.actors.gateway.json_routes import PAGE_PREFIX
from trouped.base.key_names import key_text
from trouped.environment import env
from trouped.kv.errors import Code
from trouped.net.grpc.call import Call

WINDOW_SECONDS: Final = 10
ERRORS_MAX: Final = 32
"""The different errors and clients that are counted in one second."""
_FIXED_TEXT: Final = re.compile(
    r"(?:etcdserver|mvcc|auth|bcrypt|election|mutex|grpc|trouped): [\w ,:'-]{1,120}"
)
"""The server's own words, up to any quotation or path. Other errors may repeat keys or secrets."""
_Error = tuple[str, str, str, str]
"""The method, code, text and client."""


class ClientErrors:
    """`add` runs on the event loop, and `read` on any thread."""

    def __init__(self, client_of: Callable[[Call], tuple[str, str]]) -> None:
        self._client_of = client_of
        self._seconds: deque[tuple[int, Counter[_Error]]] = deque(maxlen=WINDOW_SECONDS)

    def add(self, call: Call, code: int, text: str) -> None:
        """Count a failed call, or a watcher that the server has refused or cancelled."""
        if not text or (code == Code.DEADLINE_EXCEEDED and not call.method.is_unary):
            return  # the client has ended the call itself
        request = getattr(call, "request", None)  # which only a JSON call has
        if code == Code.OUT_OF_RANGE and request and request.path.startswith(PAGE_PREFIX):
            return  # this is how the key browser finds the start of a key's history
        second = int(env.monotonic())
        if not self._seconds or self._seconds[-1][0] != second:
            self._seconds.append((second, Counter()))
        user, host = self._client_of(call)
        name = f"user {key_text(user.encode(errors='replace'))}" if user else "the client"
        fixed = _FIXED_TEXT.match(text)
        error = (
            call.path.rpartition(b"/")[2].decode(),
            Code(code).go_name,
            fixed[0].rstrip(" :") if fixed else "",
            f"{name} at {host or 'a Unix socket'}",
        )
        counts = self._seconds[-1][1]
        if error in counts or len(counts) < ERRORS_MAX:
            counts[error] += 1

    def read(self, now: float) -> list[tuple[_Error, int, int]]:
        """Return each recent error with a second of the monotonic clock, and its count in it."""
        return [
            (error, second, count)
            for second, counts in list(self._seconds)
            if second > now - WINDOW_SECONDS
            for error, count in dict(counts).items()
        ]
