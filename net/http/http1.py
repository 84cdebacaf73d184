"""HTTP/1.1 without sockets: health, version, metrics and, by POST, the JSON gateway.

One request at a time is handed to its route; what a client sends ahead waits (a bounded number
of requests, then `reading` turns False). Answers may come now or later, whole or in chunks.
A request that is no HTTP gets 400 and the end of the connection, as does one of HTTP/1.1 without a
Host. Clients of HTTP/1.0 get no chunks, and are told when their connection is kept. `Upgrade` is
ignored, as etcd's plain-text port ignores curl's h2c, but for WebSocket below
`HttpRoutes.websockets`: a connection on which it was offered speaks no HTTP after that request.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field
from functools import lru_cache
from typing import Final, Protocol
from urllib.parse import parse_qs, quote, unquote

import httptools

from trouped.base.records import frozen, replaced, slotted
from trouped.net.containment import INTERNAL_ERROR, contain
from trouped.net.http.header_cache import HeaderCache
from trouped.net.http.http2 import NEVER, Limits

PENDING_MAX: Final = 16
_LENGTH_DIGITS_MAX: Final = 19
_BARE_LF: Final = re.compile(rb"\n(?<!\r\n)")
_CR: Final = ord("\r")
_TEXT: Final = "text/plain; charset=utf-8"
_REASONS: Final = {
    200: "OK",
    201: "Created",
    204: "No Content",
    301: "Moved Permanently",
    307: "Temporary Redirect",
    400: "Bad Request",
    401: "Unauthorized",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    408: "Request Timeout",
    409: "Conflict",
    410: "Gone",
    412: "Precondition Failed",
    413: "Request Entity Too Large",
    414: "Request URI Too Long",
    415: "Unsupported Media Type",
    421: "Misdirected Request",
    429: "Too Many Requests",
    431: "Request Header Fields Too Large",
    499: "Client Closed Request",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Service Unavailable",
    504: "Gateway Timeout",
    505: "HTTP Version Not Supported",
}


@frozen
class Response:
    """A whole answer. `headers` are sent besides content-type and content-length.

    One that `closes` ends the connection: the next request comes to who takes connections then.
    `lines` are headers as they are sent, for those that differ from answer to answer.
    """

    status: int = 200
    body: bytes = b""
    content_type: str = _TEXT
    headers: tuple[tuple[str, str], ...] = ()
    closes: bool = False
    lines: bytes = b""


Headers = tuple[tuple[str, str], ...]
NO_SNIFFING: Final[Headers] = (("X-Content-Type-Options", "nosniff"),)
NOT_FOUND: Final = Response(404, b"404 page not found\n", headers=NO_SNIFFING)
_ESCAPED: Final = str.maketrans(
    {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"}
)


@lru_cache(256)
def _first_lines(version: str, status: int, content_type: str, headers: Headers) -> bytes:
    """Return a head as far as one answer has it like the next."""
    head = f"HTTP/{version} {status} {_REASONS.get(status, 'Status')}\r\n"
    if content_type:
        head += f"Content-Type: {content_type}\r\n"
    return head.encode("latin-1", "replace") + _lines(headers)


def _lines(headers: Headers) -> bytes:
    return "".join([f"{name}: {value}\r\n" for name, value in headers]).encode("latin-1", "replace")


def form_of(content_type: str) -> bytes:
    """Return what is the same in answers to requests without a route: see Http1Connection.take."""
    first = _first_lines("1.1", 200, content_type, _ANYBODY)
    return first + b"%bDate: %b\r\nContent-Length: %d\r\n\r\n%b"


_HOST: Final = re.compile(r"[0-9A-Za-z!$%&'()*+,\-.:;=\[\]_~]*")
"""What Go takes for a Host header."""


def host_of(header: str) -> str:
    """Return the name in a Host header, without its port."""
    name, colon, port = header.rpartition(":")
    if not (colon and port.isdigit()):
        return header
    return name[1:-1] if name.startswith("[") and name.endswith("]") else name


def refusal(status: int, reason: str = "") -> Response:
    """Return the response to a request that is malformed or too large, as Go's server words it."""
    text = f"{status} {_REASONS[status]}" + (f": {reason}" if reason else "")
    return Response(status, text.encode())


def method_not_allowed(allowed: str) -> Response:
    """Answer a verb that a path does not take; `allowed` are the ones it does."""
    return Response(405, b"Method Not Allowed\n", headers=(("Allow", allowed), *NO_SNIFFING))


def clean_path(path: str) -> str:
    """Return a target's path without empty parts, `.` and `..`; a slash at its end stays."""
    if path.startswith("/") and "//" not in path and "/." not in path:
        return path  # most are clean
    cleaned = "/" + posixpath.normpath(path).lstrip("/")
    return f"{cleaned}/" if path.endswith("/") and cleaned != "/" else cleaned


def redirect(request: Request, path: str) -> Response:
    """Send a request elsewhere, with its verb, its query and its body."""
    target = f"{path}?{request.query_string}" if request.query_string else path
    body, content_type = b"", ""
    if request.method in ("GET", "HEAD"):
        text = f'<a href="{target.translate(_ESCAPED)}">{_REASONS[307]}</a>.\n\n'
        body, content_type = text.encode("latin-1"), "text/html; charset=utf-8"
    return Response(307, body, content_type, headers=(("Location", target),))


ANY_HOST: Final = frozenset(("*",))
_CORS: Final = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_ANYBODY: Final = (*_CORS, ("Access-Control-Allow-Origin", "*"))
_OWN: Final = "/debug/actors"
"""Pages that etcd has not: they are for who looks at them here, not for pages of others."""
_UNKNOWN_HOST: Final = b"""
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist %b

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).

"""  # etcd's text


class Switched(Protocol):
    """What is spoken on a connection that has left HTTP."""

    def receive(self, data: bytes) -> None:
        """Take bytes from the peer."""

    def framed(self, data: bytes) -> bytes:
        """Return a part of the answer as the peer gets it."""

    def ending(self) -> bytes:
        """Return what is sent behind the answer."""


class Responder(Protocol):
    """Where a request's response goes: an HTTP/1.1 connection, or one stream of HTTP/2."""

    limits: Limits
    peer: str
    peer_common_name: str

    @property
    def queued(self) -> int:
        """Bytes waiting to be sent."""

    def answer(self, request: Request, response: Response) -> None:
        """Send a whole response."""

    def answer_as(self, request: Request, form: bytes, lines: bytes, body: bytes) -> bool:
        """Send a response in a form prepared by `form_of`; False if that is not possible."""

    def begin(self, request: Request, response: Response) -> None:
        """Send the headers and first bytes of a response of unknown length."""

    def write_chunk(self, request: Request, data: bytes) -> None:
        """Send more of that response."""

    def end(self, request: Request) -> None:
        """End that response."""

    def switch(self, head: bytes, protocol: Switched) -> None:
        """Answer with this head, and continue in another protocol."""

    def end_now(self) -> None:
        """Break the response off."""


class Request:
    """One request: `reply` to it, or `begin`, `write`... and `end`. Header names are lower case.

    `raw_path` is the target's path as it came, `path` what it means without its escapes.

    `on_close()` is called once if the client goes away before the answer is whole; `on_drain()`
    when the server wants to end: an answer without an end should end then; `on_room()` whenever
    what was to be sent has been taken.
    """

    # Here, and not in __init__: most stay as they are, and there are many requests.
    body = b""
    keep_alive = True
    is_old = False  # HTTP/1.0
    offers_websocket = False  # set only if the parser has stopped behind it, ready for `switch`
    is_secure = False  # whether it came over TLS
    closed = False
    begun = False
    cors: tuple[tuple[str, str], ...] = ()  # what its answer says to browsers
    on_close: Callable[[], None] | None = None
    on_drain: Callable[[], None] | None = None
    on_room: Callable[[], None] | None = None

    def __init__(
        self,
        connection: Responder,
        method: str,
        target: bytes,
        headers: dict[str, str],
        body: bytes = b"",
    ) -> None:
        self._connection = connection
        self.method = method
        path, _, query = target.partition(b"?")
        if path.startswith((b"http://", b"https://")):  # absolute form, as to a proxy
            path = b"/" + path.split(b"/", 3)[3] if path.count(b"/") > 2 else b"/"
        self.raw_path = path
        self.query_string = query.decode("latin-1")
        self.headers = headers
        if body:
            self.body = body

    @property
    def connection(self) -> Responder:
        """The connection the request came by."""
        return self._connection

    @property
    def peer(self) -> str:
        """The other end of the connection, `host:port` or a socket's path."""
        return self._connection.peer

    @property
    def path(self) -> str:
        """The path without escapes."""
        path = self.raw_path.decode("latin-1")
        return unquote(path) if "%" in path else path

    @property
    def query(self) -> dict[str, list[str]]:
        """The query's values by name; a name without `=` has an empty value."""
        return parse_qs(self.query_string, keep_blank_values=True)

    @property
    def takes_gzip(self) -> bool:
        """Whether the client names gzip among the codings it takes, and none rather than that."""
        weights = {"gzip": 0.0, "identity": 0.0}
        for coding in self.headers.get("accept-encoding", "").split(","):
            name, _, weight = coding.partition(";q=")
            with suppress(ValueError):
                weights[name.strip()] = float(weight or 1)
        return weights["gzip"] > 0 and weights["gzip"] >= weights["identity"]

    def reply(self, response: Response) -> None:
        """Answer; ignored when the request was answered before or its client has gone."""
        if self.closed or self.begun:
            return
        self.closed = True
        self._connection.answer(self, response)

    @property
    def writable(self) -> bool:
        """Whether less than `stream_queue_bytes` of answers wait to be sent."""
        return self._connection.queued < self._connection.limits.stream_queue_bytes

    def begin(self, response: Response) -> None:
        """Start an answer of unknown length with this status, headers and first bytes."""
        if self.closed or self.begun:
            return
        self.begun = True
        self._connection.begin(self, response)

    def write(self, data: bytes) -> None:
        """Send more of a begun answer."""
        if self.begun and not self.closed:
            self._connection.write_chunk(self, data)

    def end(self) -> None:
        """End a begun answer."""
        if self.begun and not self.closed:
            self.closed = True
            self._connection.end(self)

    def abort(self) -> None:
        """End the request after an unexpected exception: with 500, or by breaking it off."""
        if self.closed or self.begun:
            self._connection.end_now()
            self.cancel()
            return
        self._notify(self.on_close)
        self.reply(Response(500, INTERNAL_ERROR.text.encode() + b"\n", headers=NO_SNIFFING))

    def cancel(self) -> None:
        """Tell the handler that the client has gone, unless it has answered."""
        if not self.closed:
            self.closed = True
            self._notify(self.on_close)

    def _notify(self, callback: Callable[[], None] | None) -> None:
        try:
            if callback is not None:
                callback()
        except Exception as error:  # noqa: BLE001
            contain(error)

    def drain(self) -> None:
        """Tell the handler that the server is stopping."""
        if self.on_drain is not None and not self.closed:
            self._run(self.on_drain)

    def resume(self) -> None:
        """Tell the handler that the client has read what was queued."""
        if self.on_room is not None:
            self._run(self.on_room)

    def _run(self, callback: Callable[[], None]) -> None:
        try:
            callback()
        except Exception as error:  # noqa: BLE001
            contain(error)
            self.abort()

    def switch(self, head: bytes, protocol: Switched) -> None:
        """Speak another protocol from here on: the answer is written in it, more may come."""
        if not self.closed:
            self._connection.switch(head, protocol)


Handler = Callable[[Request], Response | None]


@slotted(kw_only=True)
class HttpRoutes:
    """Paths and what answers them: exact, or by prefix for a path that ends in `/`.

    The longest prefix wins. A handler returns its answer, or None and answers later.
    """

    hosts: frozenset[str] = ANY_HOST
    """Names by which a client without TLS may ask (--host-whitelist); `*` is any, so is none."""
    origins: frozenset[str] | None = None
    """Whose pages may call from a browser (--cors); `*` is any, so is none. None: not served."""
    websockets: tuple[str, ...] = ()
    """Prefixes of the paths below which WebSocket is spoken if a client offers it."""
    is_secure: bool = False
    """Whether these are the routes of TLS connections (`for_tls`)."""
    heads: HeaderCache = field(default_factory=HeaderCache)
    quick: Callable[[Http1Connection, bytes], bool] | None = None
    """Is offered each request that came in one piece, before anybody reads it, where any name and
    any page is served; tells whether he has taken it (Http1Connection.take)."""
    _exact: dict[str, tuple[Handler, frozenset[str]]] = field(default_factory=dict)
    _prefixes: dict[str, tuple[Handler, frozenset[str]]] = field(default_factory=dict)
    _below: re.Pattern[str] | None = None  # the prefixes, the longest first
    _unclean: bytes = b"\0"  # begins no path
    _as_they_come: tuple[Handler, frozenset[str]] | None = None

    @property
    def serves_anybody(self) -> bool:
        """Whether it matters neither by which name a client asks, nor for whose page."""
        hosts, origins = self.hosts or ANY_HOST, self.origins
        return "*" in hosts and origins is not None and "*" in (origins or ANY_HOST)

    def for_tls(self) -> HttpRoutes:
        """Return the same for clients of TLS, whom `hosts` is not about."""
        return replaced(self, hosts=ANY_HOST, is_secure=True)

    def add(self, path: str, handler: Handler, *methods: str) -> None:
        """Route a path; without `methods`, GET and HEAD."""
        table = self._prefixes if path.endswith("/") and path != "/" else self._exact
        assert path not in table, path
        table[path] = (handler, frozenset(methods or ("GET", "HEAD")))
        self._below = None

    def add_unclean(self, path: str, handler: Handler, *methods: str) -> None:
        """Route a prefix below which paths are not cleaned here: the handler has its own way."""
        self.add(path, handler, *methods)
        self._unclean, self._as_they_come = path.encode(), self._prefixes[path]

    def find(self, path: str) -> tuple[Handler, frozenset[str]] | None:
        """Return the handler of a path and its verbs."""
        found = self._exact.get(path)
        if found is not None:
            return found
        if self._below is None:
            prefixes = sorted(self._prefixes, key=len, reverse=True)
            self._below = re.compile("|".join(map(re.escape, prefixes)) or "(?!)")
        below = self._below.match(path)
        return self._prefixes[below[0]] if below is not None else None

    def handle(self, request: Request) -> None:
        """Hand a request to its route, or to a cleaner path as Go does, or answer 404 or 405.

        421 is for a name that is not allowed.
        """
        if self.is_secure:
            request.is_secure = True
        if self.hosts and "*" not in self.hosts:
            host = host_of(request.headers.get("host", ""))
            if host not in self.hosts:
                request.reply(Response(421, _UNKNOWN_HOST % json.dumps(host).encode()))
                return
        if self.origins is not None:
            request.cors = self._cors(request)
            if request.method == "OPTIONS":
                request.reply(Response(content_type=""))
                return
        if request.raw_path.startswith(self._unclean):
            found = self._as_they_come
        else:
            path = request.raw_path.decode("latin-1")
            if request.method != "CONNECT" and (cleaned := clean_path(path)) != path:
                request.reply(redirect(request, cleaned))
                return
            found = self.find(request.path)
        if found is None:
            request.reply(NOT_FOUND)
            return
        handler, methods = found
        if request.method not in methods:
            request.reply(method_not_allowed(", ".join(sorted(methods))))
            return
        try:
            response = handler(request)
            if response is not None:
                request.reply(response)
        except Exception as error:  # noqa: BLE001
            contain(error)
            request.abort()

    def _cors(self, request: Request) -> tuple[tuple[str, str], ...]:
        origins = self.origins or ANY_HOST
        everybody = "*" in origins
        origin = "*" if everybody else request.headers.get("origin", "")
        if not (everybody or origin in origins) or request.path.startswith(_OWN):
            return ()
        return _ANYBODY if everybody else (*_CORS, ("Access-Control-Allow-Origin", origin))


class Http1Connection:
    """One client's connection, driven as a GrpcConnection is: receive, data_to_send, wake.

    `peer_common_name` is what a GrpcConnection has as `certificate_name`. Calls by JSON are never made in
    that name, as in etcd, so theirs is empty.
    """

    __slots__ = (
        "_after_cr",
        "_ahead",
        "_bare_lines",
        "_begun",
        "_between",
        "_body",
        "_body_size",
        "_clock",
        "_current",
        "_date",
        "_draining",
        "_head_bytes",
        "_head_fed",
        "_header_count",
        "_headers",
        "_in_head",
        "_last",
        "_out",
        "_parser",
        "_pending",
        "_quick",
        "_routes",
        "_switched",
        "_target",
        "closed",
        "dirty",
        "limits",
        "on_dirty",
        "peer",
        "peer_common_name",
        "refused",
        "wake_at",
    )

    certificate_name: Final = ""

    def __init__(
        self,
        routes: HttpRoutes,
        limits: Limits,
        clock: Callable[[], float],
        *,
        peer: str = "",
        on_dirty: Callable[[], None] | None = None,
        date: Callable[[], str] | None = None,
        peer_common_name: str = "",
    ) -> None:
        self._routes = routes
        self._quick = routes.quick if routes.serves_anybody else None
        self.peer_common_name = peer_common_name
        self.limits = limits
        self._clock = clock
        self.peer = peer
        self.on_dirty = on_dirty
        self._date = date
        self._out: list[bytes] = []
        self._pending: deque[Request] = deque()
        self._current: Request | None = None
        self._draining = False
        self._last = False  # whether nothing that comes after what has come is to be answered
        self._begun = False  # whether a request began or ended in the bytes being parsed
        self._between = True  # whether the parser has seen nothing of the next request
        self._ahead: bytes | None = None  # what came behind an offer that is not answered yet
        self._switched: Switched | None = None
        self.closed = False
        self.refused = False  # whether it was closed while the client may still be sending
        self.dirty = False
        self.wake_at = clock() + limits.handshake_timeout
        self._reset_message()
        self._after_cr = False  # whether the last byte parsed was a CR
        self._parser = httptools.HttpRequestParser(self)

    def _reset_message(self) -> None:
        self._target = b""
        self._headers: dict[str, str] = {}
        self._header_count = 0
        self._bare_lines = 0
        self._head_bytes = 0
        self._head_fed = 0
        self._in_head = True
        self._body: list[bytes] = []
        self._body_size = 0

    @property
    def busy(self) -> int:
        """How many requests are not yet answered."""
        return len(self._pending) + (self._current is not None)

    @property
    def owes(self) -> bool:
        """Whether a request is not yet answered; streams end when asked to (on_drain)."""
        return bool(self.busy)

    @property
    def queued(self) -> int:
        """Bytes waiting to be sent."""
        return sum(len(piece) for piece in self._out)

    @property
    def reading(self) -> bool:
        """Whether more bytes are wanted now; False while enough requests wait."""
        return len(self._pending) < PENDING_MAX and not self._ahead

    def mark(self) -> None:
        """Note that there is something to send."""
        if not self.dirty:
            self.dirty = True
            if self.on_dirty is not None:
                self.on_dirty()

    def receive(self, data: bytes | bytearray | memoryview) -> None:
        """Take bytes from the peer; routes are called before this returns."""
        if self._switched is not None:
            if not self.closed:
                self._switched.receive(bytes(data))
            return
        if self._ahead is not None:
            self._ahead += data
            return
        whole = bytes(data) if self._between and not (self.closed or self._last) else b""
        quick = self._quick
        if whole and quick and not (self._current or self._pending) and quick(self, whole):
            return
        if whole and (known := self._routes.heads.find(whole, self.limits)) is not None:
            self._pending.append(Request(self, *known))
            self._next()
            return
        waiting = len(self._pending)
        is_plain = self._parse(memoryview(data))
        is_one = self._between and not self._last and len(self._pending) == waiting + 1
        if whole and is_plain and is_one:
            request = self._pending[-1]
            self._routes.heads.learn(whole, request.headers, len(request.body))
        self._next()

    def _parse(self, view: memoryview) -> bool:
        """Feed the parser; return whether it took the bytes as they were, in one piece."""
        pieces = 0
        while view and not self.closed and not self._last:
            pieces += 1
            self._begun = self._between = False
            try:
                piece, view = self._split(view)
                self._parser.feed_data(piece)
            except httptools.HttpParserUpgrade as upgrade:
                view = memoryview(self._upgrade(b"".join((piece[upgrade.args[0] :], view))))
            except httptools.HttpParserCallbackError as error:
                self._refuse(error.__context__)
            except (httptools.HttpParserError, _RefusedError) as error:
                if not self._last:
                    self._refuse(error)
            else:
                if self._in_head and not self._begun:
                    # A line without an end stays in the parser, uncounted by on_header.
                    self._head_fed += len(piece)
                    if self._head_fed > self.limits.http1_header_bytes_max:
                        self._refuse(_RefusedError(431))
        return pieces == 1

    def _split(self, view: memoryview) -> tuple[memoryview, memoryview]:
        """Return what the parser gets next and the rest, turning a bare LF in a head into CRLF.

        Go accepts it there, and hand-written health probes rely on that. The parser's own leniency
        would extend to chunked bodies, where a bare LF allows request smuggling.
        """
        found = _BARE_LF.search(view, int(self._after_cr)) if self._in_head else None
        if found is not None and not found.start():
            self._bare_lines += 1
            if self._bare_lines > 2 * self.limits.header_count_max:
                raise _RefusedError(431)
            return memoryview(b"\r\n"), view[1:]
        end = len(view) if found is None else found.start()
        self._after_cr = view[end - 1] == _CR
        return view[:end], view[end:]

    def _upgrade(self, rest: bytes) -> bytes:
        """Handle a request that offers another protocol; return what is still to be parsed."""
        request = self._pending[-1]
        offered = request.headers.get("upgrade", "").lower()
        is_websocket = request.method == "GET" and "websocket" in offered
        if not (is_websocket and request.path.startswith(self._routes.websockets)):
            return self._ignore_upgrade() + rest
        request.offers_websocket = True
        request.keep_alive = False
        self._last, self._ahead = True, rest
        return b""

    def _ignore_upgrade(self) -> bytes:
        """Go on with HTTP/1.1 after a request that offered another protocol.

        The parser takes such a request for one without a body: of one with a body, return the head
        without the offer, to be parsed again.
        """
        self._parser = httptools.HttpRequestParser(self)
        request = self._pending[-1]
        headers = request.headers
        bodiless = "content-length" not in headers and "transfer-encoding" not in headers
        if bodiless or request.method == "CONNECT":
            return b""
        self._last = False
        self._pending.pop()
        query = f"?{request.query_string}" if request.query_string else ""
        lines = [f"{request.method} {quote(request.path)}{query} HTTP/1.1"]
        dropped = ("upgrade", "connection", "expect")
        lines.extend(f"{name}: {headers[name]}" for name in headers if name not in dropped)
        if not request.keep_alive:
            lines.append("connection: close")
        return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")

    def _refuse(self, error: BaseException | None) -> None:
        """Answer bytes that are no acceptable request, and end the connection.

        Requests that came before still wait for their answers: those are dropped, for the
        answers' order would say which one was meant.
        """
        status = error.status if isinstance(error, _RefusedError) else 400
        if error is not None and not isinstance(error, httptools.HttpParserError | _RefusedError):
            raise error
        self._pending.clear()
        if self._current is None:
            why = str(error) if status == 400 and isinstance(error, _RefusedError) else ""
            response = refusal(status, why)
            head = self._head(response, len(response.body), keep_alive=False)
            self._out.append(head + response.body)
            self.refused = True
        self._end_connection()

    # What the parser calls.

    def on_message_begin(self) -> None:
        """Start a request; what is known of the one before was reset at its end."""
        self._begun = True
        self._between = False
        if self._current is None:
            self.wake_at = self._clock() + self.limits.http1_idle_timeout

    def on_url(self, url: bytes) -> None:
        """Take (a part of) the target."""
        self._target += url
        self._count_head(len(url))

    def on_header(self, name: bytes, value: bytes) -> None:
        """Take a header; values of the same name are joined with a comma.

        What comes behind a body in chunks is counted alone: to Go it is no header either.
        """
        self._count_head(len(name) + len(value))
        self._header_count += 1
        if self._header_count > self.limits.header_count_max:
            raise _RefusedError(431)
        if not self._in_head:
            return
        key = name.decode("latin-1").lower()
        text = value.decode("latin-1").rstrip(" \t")
        known = self._headers.get(key)
        separator = "; " if key == "cookie" else ", "
        self._headers[key] = text if known is None else known + separator + text

    def _count_head(self, size: int) -> None:
        self._head_bytes += size
        if self._head_bytes > self.limits.http1_header_bytes_max:
            raise _RefusedError(431)

    def on_headers_complete(self) -> None:
        """Know the headers: a body may follow."""
        self._in_head = False
        host = self._headers.get("host")
        if host is None and self._parser.get_http_version() == "1.1":
            raise _RefusedError(400, "missing required Host header")
        if host and not _HOST.fullmatch(host):
            raise _RefusedError(400, "malformed Host header")
        # int() refuses thousands of digits, and zeros may be as many as fit into a head.
        length = self._headers.get("content-length", "").lstrip("0")
        if length.isdecimal() and (
            len(length) > _LENGTH_DIGITS_MAX or int(length) > self.limits.http1_body_bytes_max
        ):
            raise _RefusedError(413)
        if self._headers.get("expect", "").lower() == "100-continue" and not self.busy:
            self._out.append(b"HTTP/1.1 100 Continue\r\n\r\n")
            self.mark()

    def on_body(self, data: bytes) -> None:
        """Take a part of the body."""
        self._body_size += len(data)
        if self._body_size > self.limits.http1_body_bytes_max:
            raise _RefusedError(413)
        self._body.append(data)

    def on_message_complete(self) -> None:
        """Queue the request."""
        parser = self._parser
        method = parser.get_method().decode("latin-1")
        request = Request(self, method, self._target, self._headers, b"".join(self._body))
        # To the parser whatever comes after a CONNECT is the tunnel's, which is not offered here.
        request.keep_alive = parser.should_keep_alive() and method != "CONNECT"
        request.is_old = parser.get_http_version() == "1.0"
        self._last = not request.keep_alive
        self._pending.append(request)
        self._reset_message()
        self._begun = self._between = True

    # Answers.

    def _next(self) -> None:
        """Hand on the next request once the one before is answered; one in a turn of the loop.

        Never while a request is being answered: that may be in the middle of a view.
        """
        if self._current is None and self._pending and not self.closed:
            request = self._current = self._pending.popleft()
            self.wake_at = NEVER
            self._routes.handle(request)

    def take(self, request: Request) -> None:
        """Wait for the answer to a request that needs no route."""
        self._current = request
        self.wake_at = NEVER
        request.cors = _ANYBODY

    def switch(self, head: bytes, protocol: Switched) -> None:
        """Answer the current request with this head, and go on as the protocol wants."""
        self.put(head)
        self._switched = protocol
        ahead, self._ahead = self._ahead, None
        if ahead:
            protocol.receive(ahead)

    def put(self, data: bytes) -> None:
        """Send bytes that are no part of an answer."""
        self._out.append(data)
        self.mark()

    def end_now(self) -> None:
        """End the connection once what is there has been sent, and what is open at once."""
        self._end_connection()

    def _head(
        self,
        response: Response,
        length: int | None,
        *,
        keep_alive: bool,
        request: Request | None = None,
    ) -> bytes:
        is_old, cors = (request.is_old, request.cors) if request is not None else (False, ())
        version = "1.0" if is_old else "1.1"
        head = _first_lines(version, response.status, response.content_type, cors)
        if response.headers:
            head += _lines(response.headers)
        date = b"Date: %b\r\n" % self._date().encode() if self._date is not None else b""
        if keep_alive and length is not None and not is_old:
            return b"%b%b%bContent-Length: %d\r\n\r\n" % (head, response.lines, date, length)
        head += response.lines + date
        if length is not None:
            head += b"Content-Length: %d\r\n" % length
        elif not is_old:
            head += b"Transfer-Encoding: chunked\r\n"
        if not keep_alive:
            head += b"Connection: close\r\n"
        elif is_old:
            head += b"Connection: keep-alive\r\n"
        return head + b"\r\n"

    def _keeps_alive(self, request: Request) -> bool:
        return request.keep_alive and not self._draining

    def answer(self, request: Request, response: Response) -> None:
        """Send a whole answer to the current request."""
        if request is not self._current:
            return
        if self._switched is not None:
            line = response.body.rstrip(b"\n") + b"\n" if response.body else b""
            self._out.append(self._switched.framed(line) + self._switched.ending())
            self._answered(request, keep_alive=self._keeps_alive(request))
            return
        request.keep_alive &= not response.closes
        keep_alive = request.keep_alive and not self._draining
        head = self._head(response, len(response.body), keep_alive=keep_alive, request=request)
        self._out.append(head if request.method == "HEAD" else head + response.body)
        self._answered(request, keep_alive=keep_alive)

    def answer_as(self, request: Request, form: bytes, lines: bytes, body: bytes) -> bool:
        """Send a whole answer that `form_of` has the form of, with headers of its own as `lines`.

        Returns False if it is none for this moment: nothing has happened.
        """
        if request is not self._current or self._last or self._draining or self._date is None:
            return False
        request.closed = True
        self._current = None
        self._out.append(form % (lines, self._date().encode(), len(body), body))
        self.wake_at = self._clock() + self.limits.http1_idle_timeout
        if not self.dirty:
            self.mark()
        return True

    def begin(self, request: Request, response: Response) -> None:
        """Send the head of an answer of unknown length."""
        if request is not self._current:
            return
        if self._switched is None:
            request.keep_alive &= not request.is_old  # its end is that of the connection
            keep_alive = self._keeps_alive(request)
            self._out.append(self._head(response, None, keep_alive=keep_alive, request=request))
        if response.body:
            self.write_chunk(request, response.body)
        self.mark()

    def write_chunk(self, request: Request, data: bytes) -> None:
        """Send one chunk; an empty one would end the answer, so it is not sent."""
        if request is not self._current or not data:
            return
        if self._switched is not None:
            self.put(self._switched.framed(data))
        elif request.method != "HEAD":
            self._out.append(data if request.is_old else b"%x\r\n%b\r\n" % (len(data), data))
            self.mark()

    def end(self, request: Request) -> None:
        """Send the last chunk."""
        if request is self._current:
            if self._switched is not None:
                self._out.append(self._switched.ending())
            elif request.method != "HEAD" and not request.is_old:
                self._out.append(b"0\r\n\r\n")
            self._answered(request, keep_alive=self._keeps_alive(request))

    def _answered(self, request: Request, *, keep_alive: bool) -> None:
        self._current = None
        if not keep_alive or (self._last and not self._pending):
            self._end_connection()
        else:
            self.wake_at = self._clock() + self.limits.http1_idle_timeout
        self.mark()

    def _end_connection(self) -> None:
        self.closed = True
        self.wake_at = NEVER
        self._pending.clear()
        current, self._current = self._current, None
        if current is not None:
            current.cancel()
        self.mark()

    def data_to_send(self, amount: int | None = None) -> bytes:
        """Take what is to be sent; `amount` is only a wish here."""
        del amount
        self.dirty = False
        if self._pending:
            self._next()
            if self._pending and self._current is None:
                self.mark()
        if not self._out:
            return b""
        data = self._out[0] if len(self._out) == 1 else b"".join(self._out)
        self._out.clear()
        if self._current is not None:
            self._current.resume()
        return data

    def wake(self, now: float) -> None:
        """End a connection that has been idle, or half a request, for too long."""
        if now >= self.wake_at and not self.closed:
            if self._target or self._body_size:
                self._out.append(self._head(Response(408), 0, keep_alive=False))
            self._end_connection()

    def drain(self) -> None:
        """Take no new requests; the connection is `closed` when the open ones are answered."""
        self._draining = True
        if self._current is not None:
            self._current.drain()
        if not self.busy and not self.closed:
            self._end_connection()

    def ended(self) -> bool:
        """Tell whether a peer that sends no more is still to be answered.

        An answer that was begun is for one that listens for ever: it ends here.
        """
        self._last = True
        if self._switched is not None:
            return False
        current = self._current
        if self._pending or (current is not None and not current.begun):
            return True
        if self._out:  # the last that is to leave
            self._end_connection()
        return bool(self._out)

    def lost(self) -> None:
        """End every request: the peer has gone."""
        self._out.clear()
        self._end_connection()
        self.on_dirty = None
        self._switched = None  # so does this
        del self._parser  # which refers to us: the garbage collector may be off


class _RefusedError(Exception):
    """A request is larger than its bounds, or what its head says is wrong."""

    def __init__(self, status: int, reason: str = "") -> None:
        super().__init__(reason or _REASONS[status])
        self.status = status
