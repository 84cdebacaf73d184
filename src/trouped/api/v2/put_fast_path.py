"""Fast path for the most common v2 request: a PUT that only sets the value of a key.

If an earlier request had the same headers, so that they are in the cache of parsed headers, the put
is proposed directly from the received bytes. This skips HTTP parsing, routing and parameter
validation. Any unusual request takes the normal path. KeysService writes all responses.

One member serves 28 % more of these puts with 100 in flight, and 6 % more with one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from trouped.api.v2.form import FORM
from trouped.kv.errors import Status
from trouped.net.http.http1 import Http1Connection
from trouped.net.http.messages import Request
from trouped.policy.egress import Outlet

if TYPE_CHECKING:
    from trouped.api.v2.keys import KeysService
    from trouped.net.http.routes import HttpRoutes

_REQUEST_START: Final = b"PUT /v2/keys/"
_LINE_END: Final = b" HTTP/1.1\r\n"
_HEAD_END: Final = b"\r\n\r\n"
_VALUE: Final = b"value="
_PATH: Final = re.compile(rb"(?:/[\w-][\w.-]*)+")
"""Matches a path that needs no normalisation or unescaping."""
PATH_BYTES_MAX: Final = 1024
_PERCENT, _AND, _PLUS, _SEMICOLON = b"%&+;"
"""Integers, because `int in bytes` is many times faster than a substring search."""


class Put(Request):
    """A fast-path PUT request. It is also the `Answer` that receives the proposal's result."""

    outlet = Outlet.V2
    method = "PUT"
    raw_path = b""
    query_string = ""

    def __init__(
        self, connection: Http1Connection, headers: dict[str, str], service: KeysService
    ) -> None:
        self._connection = connection
        self.headers = headers
        self._service = service

    def answered(self, revision: int, body: bytes) -> None:
        """Send the response for the applied put."""
        self._service.put(self, body)

    def fail(self, status: Status) -> None:
        """Send the error for a put that failed or whose outcome is unknown."""
        self._service.failed(self, status)


class PutFastPath:
    """Recognises simple v2 PUT requests in raw bytes and proposes them without HTTP parsing."""

    def __init__(self, service: KeysService, routes: HttpRoutes) -> None:
        self._service = service
        self._heads = routes.heads.known
        self._observe = routes.observe
        self.taken = 0

    def take(self, connection: Http1Connection, data: bytes) -> bool:
        """Propose the put in `data`. If it is not a simple put, do nothing and return False."""
        if not data.startswith(_REQUEST_START):
            return False
        line_end, head_end = data.find(_LINE_END), data.find(_HEAD_END)
        known = self._heads.get(data[line_end + len(_LINE_END) - 2 : head_end])
        if known is None:
            return False
        path = data[len(_REQUEST_START) - 1 : line_end]
        body = data[head_end + len(_HEAD_END) :]
        if (
            known[1] != len(body)
            or known[0].get("content-type") != FORM
            or not body.startswith(_VALUE)
            or (_PERCENT in body or _AND in body or _PLUS in body or _SEMICOLON in body)
            or len(path) > PATH_BYTES_MAX
            or not _PATH.fullmatch(path)
            or not self._service.accepts_writes()
        ):
            return False
        put = Put(connection, known[0], self._service)
        if self._observe is not None:
            put.raw_path = data[len(b"PUT ") : line_end]
            self._observe(put)
        self.taken += 1
        connection.take(put)
        self._service.propose(path, body[len(_VALUE) :], put)
        return True
