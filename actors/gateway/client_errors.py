"""Counts which clients have recently got which errors. A successful call never gets here."""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from trouped.actors.gateway.http.refusals import refusal_of
from trouped.actors.gateway.json_routes import PAGE_PREFIX
from trouped.base.key_names import key_text
from trouped.environment import env
from trouped.kv.errors import Code
from trouped.net.grpc.call import Call
from trouped.net.grpc.connection import SLOW_UPLOAD, TOO_MANY_UPLOADS
from trouped.net.http.messages import Response
from trouped.net.refusals import Refusal

WINDOW_SECONDS: Final = 10
HISTORY_SECONDS: Final = 60
"""How far back an error is remembered, to see that it recurs and when it began."""
ERRORS_MAX: Final = 32
"""The different errors and clients that are counted in one second."""
_FIXED_TEXT: Final = re.compile(
    r"(?:etcdserver|mvcc|auth|bcrypt|election|mutex|grpc|trouped): [\w ,:'-]{1,120}"
    f"|{SLOW_UPLOAD}|{TOO_MANY_UPLOADS}"
)
"""The server's own words, up to any quotation or path. Other errors may repeat keys or secrets."""
_Error = tuple[str, str, str, str]
"""The method, code, text and client."""


class ClientErrors:
    """Counts on the event loop. Any thread may call `read` and `read_earlier`."""

    def __init__(self, client_of: Callable[[Call], tuple[str, str]]) -> None:
        self._client_of = client_of
        self._seconds: deque[tuple[int, Counter[_Error]]] = deque(maxlen=HISTORY_SECONDS)

    def add(self, call: Call, code: int, text: str) -> None:
        """Count a failed call, or a watcher that the server has refused or cancelled."""
        if not text or (code == Code.DEADLINE_EXCEEDED and not call.method.is_unary):
            return  # the client has ended the call itself
        request = getattr(call, "request", None)  # which only a JSON call has
        if code == Code.OUT_OF_RANGE and request and request.path.startswith(PAGE_PREFIX):
            return  # this is how the key browser finds the start of a key's history
        method, fixed = call.path.rpartition(b"/")[2].decode(), _FIXED_TEXT.match(text)
        words = fixed[0].rstrip(" :") if fixed else ""
        self._count(Refusal(method, Code(code).go_name, words), *self._client_of(call))

    def refused(self, peer: str, refusal: Refusal) -> None:
        """Count what has happened to the client at an address, whose user is not known."""
        host, _, port = peer.rpartition(":")
        self._count(refusal, "", host if port.isdigit() else peer)

    def answered(self, peer: str, path: bytes, response: Response) -> None:
        """Count an HTTP error, unless it is a routine answer."""
        if refusal := refusal_of(path, response):
            self.refused(peer, refusal)

    def _count(self, refusal: Refusal, user: str, host: str) -> None:
        second = int(env.monotonic())
        if not self._seconds or self._seconds[-1][0] != second:
            self._seconds.append((second, Counter()))
        name = f"user {key_text(user.encode(errors='replace'))}" if user else "the client"
        error = *refusal, f"{name} at {host or 'a Unix socket'}"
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

    def read_earlier(self, now: float) -> list[tuple[_Error, list[tuple[int, int]]]]:
        """Return the most persistent errors from before `read`, with their seconds and counts."""
        found: dict[_Error, list[tuple[int, int]]] = {}
        for second, counts in list(self._seconds):
            if now - HISTORY_SECONDS < second <= now - WINDOW_SECONDS:
                for error, count in counts.items():
                    found.setdefault(error, []).append((second, count))
        return sorted(found.items(), key=lambda item: -len(item[1]))[:ERRORS_MAX]
