"""Puts as most clients of the v2 API send them, from their bytes straight into the log.

A new value for a file and nothing else, from a client whose head is known, is asked none of the
questions that other requests are: those cost more than all else about it. What is unusual in any
way is left to KeysService, and so are all answers.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from trouped.api.v2.form import FORM
from trouped.kv.errors import Status
from trouped.net.http.http1 import Http1Connection, Request

if TYPE_CHECKING:
    from trouped.api.v2.keys import KeysService
    from trouped.net.http.header_cache import HeaderCache

_BEGINNING: Final = b"PUT /v2/keys/"
_LINE_END: Final = b" HTTP/1.1\r\n"
_HEAD_END: Final = b"\r\n\r\n"
_VALUE: Final = b"value="
_PATH: Final = re.compile(rb"(?:/[\w-][\w.-]*)+")
"""A path that has no other spelling."""
PATH_BYTES_MAX: Final = 1024
_PERCENT, _AND, _PLUS, _SEMICOLON = b"%&+;"
"""As numbers: those are looked for in bytes many times sooner."""


class Put(Request):
    """Such a request; it waits for its result itself (actors.gateway.kv.proposals.Answer)."""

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
        """See Answer."""
        self._service.put(self, body)

    def fail(self, status: Status) -> None:
        """See Answer."""
        self._service.failed(self, status)


class PlainPuts:
    """See the module docstring."""

    def __init__(self, service: KeysService, heads: HeaderCache) -> None:
        self._service = service
        self._heads = heads.known

    def take(self, connection: Http1Connection, data: bytes) -> bool:
        """Propose the put that `data` is; if it is none, return False: nothing has happened."""
        if not data.startswith(_BEGINNING):
            return False
        line_end, head_end = data.find(_LINE_END), data.find(_HEAD_END)
        known = self._heads.get(data[line_end + len(_LINE_END) - 2 : head_end])
        if known is None:
            return False
        path = data[len(_BEGINNING) - 1 : line_end]
        body = data[head_end + len(_HEAD_END) :]
        if (
            known[1] != len(body)
            or known[0].get("content-type") != FORM
            or not body.startswith(_VALUE)
            or (_PERCENT in body or _AND in body or _PLUS in body or _SEMICOLON in body)
            or len(path) > PATH_BYTES_MAX
            or not _PATH.fullmatch(path)
            or not self._service.takes_changes()
        ):
            return False
        put = Put(connection, known[0], self._service)
        connection.take(put)
        self._service.propose(path, body[len(_VALUE) :], put)
        return True
