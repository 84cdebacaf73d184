"""The server side of an HTTP/1.1 connection, without I/O.

Requests are dispatched to the router one at a time. Pipelined requests wait in a bounded queue;
when it is full, or while a large body waits for memory (net/memory/charges.py), `reading`
is False. A handler may respond at once or later, in one piece or in chunks. Malformed input, or an
HTTP/1.1 request without a Host header, gets a 400 response and closes the connection. HTTP/1.0
clients get no chunked encoding, and get an explicit keep-alive header if their connection stays
open.

The `Upgrade` header is ignored, just as etcd's plaintext port ignores curl's offer of HTTP/2 (h2c).
The exception is a WebSocket upgrade on a path listed in `HttpRoutes.websockets`: no more HTTP is
parsed after that request.
"""

import re
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import lru_cache
from typing import Final
from urllib.parse import quote

import httptools

from trouped.net.http.http2 import NEVER, Limits
from trouped.net.http.messages import (
    REASONS,
    Headers,
    Request,
    Response,
    Switched,
    head_size,
    refusal,
)
from trouped.net.http.routes import HttpRoutes
from trouped.net.memory.account import FEW_REQUESTS_BYTES
from trouped.net.memory.charges import COPIES, LARGE_BYTES, Charge, Share, Upload

PENDING_MAX: Final = 16
_LENGTH_DIGITS_MAX: Final = 19
_BARE_LF: Final = re.compile(rb"\n(?<!\r\n)")
_CR: Final = ord("\r")
_HOST: Final = re.compile(r"[0-9A-Za-z!$%&'()*+,\-.:;=\[\]_~]*")
"""The characters that Go's server accepts in a Host header."""


class _State(Enum):
    """What a connection does with further input. It can be `closed` in any state.

    OPEN -> LAST_REQUEST, or OPEN -> UPGRADING -> SWITCHED.
    """

    OPEN = auto()
    """Input is parsed as HTTP requests."""
    LAST_REQUEST = auto()
    """Input is discarded: a request has disabled keep-alive, or the client has half-closed."""
    UPGRADING = auto()
    """Input is buffered: a request has offered WebSocket, and its handler has not accepted yet."""
    SWITCHED = auto()
    """Input is passed to the protocol that took over."""


class _Position(Enum):
    """Where the parser is within a request: BETWEEN -> HEAD -> BODY -> BETWEEN."""

    BETWEEN = auto()
    HEAD = auto()
    BODY = auto()


# Module globals are faster to load than enum members, and these are used for every request.
_OPEN: Final = _State.OPEN
_BETWEEN: Final = _Position.BETWEEN
_HEAD: Final = _Position.HEAD
_BODY: Final = _Position.BODY


@lru_cache(256)
def _first_lines(version: str, status: int, content_type: str, headers: Headers) -> bytes:
    """Return the status line and the headers that many responses have in common."""
    head = f"HTTP/{version} {status} {REASONS.get(status, 'Status')}\r\n"
    if content_type:
        head += f"Content-Type: {content_type}\r\n"
    return head.encode("latin-1", "replace") + _lines(headers)


def _lines(headers: Headers) -> bytes:
    return "".join([f"{name}: {value}\r\n" for name, value in headers]).encode("latin-1", "replace")


class Http1Connection:
    """The server side of one HTTP/1.1 connection, with the same interface as GrpcConnection.

    The owner of the socket calls `receive`, `data_to_send` and `wake`. `peer_common_name` is the
    Common Name in the client's certificate. `certificate_name`, the name used for authentication,
    is always empty: as in etcd, calls through the JSON gateway are never authenticated by
    certificate.
    """

    __slots__ = (
        "_after_cr",
        "_bare_lines",
        "_body",
        "_body_size",
        "_charge",
        "_clock",
        "_crossed_boundary",
        "_current",
        "_date",
        "_draining",
        "_early_data",
        "_has_backlog",
        "_head_bytes",
        "_head_fed",
        "_header_count",
        "_headers",
        "_out",
        "_parser",
        "_pending",
        "_position",
        "_routes",
        "_share",
        "_state",
        "_switched",
        "_target",
        "_upload",
        "closed",
        "dirty",
        "limits",
        "on_dirty",
        "peer",
        "peer_common_name",
        "queued",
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
        peer: str,
        on_dirty: Callable[[], None] | None,
        date: Callable[[], str] | None,
        peer_common_name: str,
        share: Share,
    ) -> None:
        self._share = share
        self._charge = Charge(share)  # of the request or WebSocket message that arrives next
        self._upload: Upload | None = None  # what has arrived of it
        self._routes = routes
        self.peer_common_name = peer_common_name
        self.limits = limits
        self._clock = clock
        self.peer = peer
        self.on_dirty = on_dirty
        self._date = date
        self._out: list[bytes] = []
        self.queued = 0  # the bytes in `_out`
        self._pending: deque[Request] = deque()
        self._has_backlog = False  # whether `_pending` counts in the share's `incomplete`
        self._current: Request | None = None
        self._draining = False
        self._state = _OPEN
        self._crossed_boundary = False  # whether a request began or ended in the current piece
        self._early_data = b""  # received in the state UPGRADING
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
        self._position = _BETWEEN
        self._body: list[bytes] = []
        self._body_size = 0

    @property
    def busy(self) -> int:
        """The number of requests that have not been answered yet."""
        return len(self._pending) + (self._current is not None)

    @property
    def has_responses_in_flight(self) -> bool:
        """Whether a request is unanswered, so that a graceful shutdown must wait.

        Streaming responses are waited for too. They do not block the shutdown indefinitely, because
        their handlers end them when notified of the shutdown through `on_drain`.
        """
        return bool(self.busy)

    @property
    def reading(self) -> bool:
        """Whether to keep reading from the socket; False while too much input is queued."""
        if self._upload is not None and self._upload.waits:
            return False
        return len(self._pending) < PENDING_MAX and not self._early_data

    def mark(self) -> None:
        """Mark the connection as having data to send, so that the server flushes it."""
        if not self.dirty:
            self.dirty = True
            if self.on_dirty is not None:
                self.on_dirty()

    def receive(self, data: bytes | bytearray | memoryview) -> None:
        """Process bytes from the client. A route handler may be called before this returns."""
        if self._state is _OPEN and not self.closed:
            self._parse(memoryview(data))
            if self._position is not _BETWEEN:
                self.charge_upload(self._head_fed + self._head_bytes + self._body_size)
        elif self._state is _State.SWITCHED:
            if self._switched is not None and not self.closed:
                self._switched.receive(bytes(data))
            return
        elif self._state is _State.UPGRADING:
            self._early_data += data
            return
        self._next()

    def charge_upload(self, received: int) -> None:
        """Charge what has arrived of an incomplete request or WebSocket message."""
        if self.closed:
            return
        if self._upload is None:
            self._upload = Upload(self._charge, self.mark)  # a flush resumes reading
        size, account = 0, self._share.account
        if received > LARGE_BYTES // 2 and (self._body_size or self._switched):
            size = self._declared_length()
            # An unknown length must reserve the greatest, which only a few uploads can do at once.
            if not size and account.requests > account.traffic_capacity // 16:
                size = self.limits.http1_body_bytes_max
        if not self._upload.arrived(received, size):
            self._refuse(_RefusedError(429))

    def release_upload(self) -> None:
        """Free the memory of a complete WebSocket message, or of abandoned input."""
        upload, self._upload = self._upload, None
        if upload is not None:
            upload.end()

    def _declared_length(self) -> int:
        """Return the Content-Length, or 0 if there is none."""
        # int() rejects thousands of digits, and leading zeros may fill the whole head.
        length = self._headers.get("content-length", "").lstrip("0")[:_LENGTH_DIGITS_MAX]
        return int(length) if length.isdecimal() else 0

    def _parse(self, view: memoryview) -> None:
        while view and not self.closed and self._state is _OPEN:
            self._crossed_boundary = False
            if self._position is _BETWEEN:
                self._position = _HEAD
            try:
                piece, view = self._split(view)
                self._parser.feed_data(piece)
            except httptools.HttpParserUpgrade as upgrade:
                view = memoryview(self._upgrade(b"".join((piece[upgrade.args[0] :], view))))
            except httptools.HttpParserCallbackError as error:
                self._refuse(error.__context__)
            except (httptools.HttpParserError, _RefusedError) as error:
                if self._state is _OPEN:
                    self._refuse(error)
            else:
                if self._position is not _BODY and not self._crossed_boundary:
                    # The parser buffers an unterminated line, which on_header never counts.
                    self._head_fed += len(piece)
                    if self._head_fed > self.limits.http1_header_bytes_max:
                        self._refuse(_RefusedError(431))

    def _split(self, view: memoryview) -> tuple[memoryview, memoryview]:
        """Split input into the next piece for the parser and the remainder.

        A bare LF in the request line or headers is replaced by CRLF. Go's server accepts a bare LF
        there, and hand-written health probes rely on that. The parser's lenient mode is not used,
        because it would also accept a bare LF in chunked bodies, which allows request smuggling.
        """
        in_head = self._position is not _BODY
        found = _BARE_LF.search(view, int(self._after_cr)) if in_head else None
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
        self._state, self._early_data = _State.UPGRADING, rest
        return b""

    def _ignore_upgrade(self) -> bytes:
        """Continue with HTTP/1.1 after a request that offered another protocol.

        The parser assumes that an upgrade request has no body. If the request does have a body,
        return its request line and headers without the Upgrade header, so that the caller can parse
        them again. Otherwise return b"".
        """
        self._parser = httptools.HttpRequestParser(self)
        request = self._pending[-1]
        headers = request.headers
        bodiless = "content-length" not in headers and "transfer-encoding" not in headers
        if bodiless or request.method == "CONNECT":
            return b""
        self._state = _OPEN
        self._pending.pop()
        query = f"?{request.query_string}" if request.query_string else ""
        lines = [f"{request.method} {quote(request.path)}{query} HTTP/1.1"]
        dropped = ("upgrade", "connection", "expect")
        lines.extend(f"{name}: {headers[name]}" for name in headers if name not in dropped)
        if not request.keep_alive:
            lines.append("connection: close")
        return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")

    def _refuse(self, error: BaseException | None) -> None:
        """Reject input that is not an acceptable request, and close the connection.

        Earlier pipelined requests are dropped. If an earlier request is being handled, no error
        response is sent, because the client would mistake the error for the response to that
        request.
        """
        status = error.status if isinstance(error, _RefusedError) else 400
        if error is not None and not isinstance(error, httptools.HttpParserError | _RefusedError):
            raise error
        self._pending.clear()
        why = str(error) if status == 400 and isinstance(error, _RefusedError) else ""
        response = refusal(status, why)
        self._routes.on_error(self.peer, b"", response)
        if self._current is None:
            head = self._head(response, len(response.body), keep_alive=False)
            self.put(head + response.body)
            self.refused = True
        self._end_connection()

    # Parser callbacks.

    def on_message_begin(self) -> None:
        """Start a request. The previous request's fields were reset when it completed."""
        self._crossed_boundary = True
        self._position = _HEAD
        if self._current is None:
            self.wake_at = self._clock() + self.limits.http1_idle_timeout

    def on_url(self, url: bytes) -> None:
        """Collect the request target, which may arrive in parts."""
        self._target += url
        self._count_head(len(url))

    def on_header(self, name: bytes, value: bytes) -> None:
        """Collect a header; repeated headers are joined with commas.

        Trailers after a chunked body count towards the limits but are dropped, as in Go.
        """
        self._count_head(len(name) + len(value))
        self._header_count += 1
        if self._header_count > self.limits.header_count_max:
            raise _RefusedError(431)
        if self._position is _BODY:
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
        """Validate the headers, and answer `Expect: 100-continue`."""
        self._position = _BODY
        host = self._headers.get("host")
        if host is None and self._parser.get_http_version() == "1.1":
            raise _RefusedError(400, "missing required Host header")
        if host and not _HOST.fullmatch(host):
            raise _RefusedError(400, "malformed Host header")
        if self._declared_length() > self.limits.http1_body_bytes_max:
            raise _RefusedError(413)
        if self._headers.get("expect", "").lower() == "100-continue" and not self.busy:
            self.put(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_body(self, data: bytes) -> None:
        """Collect a part of the body."""
        self._body_size += len(data)
        if self._body_size > self.limits.http1_body_bytes_max:
            raise _RefusedError(413)
        self._body.append(data)

    def on_message_complete(self) -> None:
        """Queue the request."""
        parser = self._parser
        method = parser.get_method().decode("latin-1")
        charge, upload, size = self._charge, self._upload, self._body_size
        self._charge, self._upload = Charge(self._share), None
        fits = charge.add(COPIES * size) if upload is None else upload.complete(size)
        if not (fits and charge.add(head_size(self._head_bytes, self._header_count))):
            raise _RefusedError(429)
        request = Request(self, method, self._target, self._headers, charge, b"".join(self._body))
        # The parser treats everything after CONNECT as tunnel data, and tunnels are unsupported.
        request.keep_alive = parser.should_keep_alive() and method != "CONNECT"
        request.is_http10 = parser.get_http_version() == "1.0"
        self._state = _OPEN if request.keep_alive else _State.LAST_REQUEST
        self._pending.append(request)
        self._reset_message()
        self._crossed_boundary = True

    # Responses.

    def _next(self) -> None:
        """Dispatch the next pipelined request, if the previous one has been answered.

        At most one request is dispatched per call. The methods that send a response never call
        `_next` themselves. The handler that is sending the response may still have a read
        transaction open, and the next request's handler must not run inside that transaction.
        """
        if self._current is None and self._pending and not self.closed:
            request = self._current = self._pending.popleft()
            self.wake_at = NEVER
            self._routes.handle(request)
        if self._pending or self._has_backlog:
            self._count_backlog()

    def _count_backlog(self) -> None:
        """Treat pipelined requests like an unfinished one, so that a stalled client is noticed.

        They may wait behind an endless response, and would then keep their memory forever. A few
        short ones do not count, because a connection may always have those.
        """
        has_backlog = bool(self._pending) and self._share.requests > FEW_REQUESTS_BYTES
        self._share.incomplete += has_backlog - self._has_backlog
        self._has_backlog = has_backlog
        if has_backlog:
            self._share.observe()

    def switch(self, head: bytes, protocol: Switched) -> None:
        """Send `head` as the upgrade response, and hand the connection over to `protocol`."""
        self.put(head)
        self._state, self._switched = _State.SWITCHED, protocol
        early, self._early_data = self._early_data, b""
        if early:
            protocol.receive(early)

    def put(self, data: bytes) -> None:
        """Queue raw bytes."""
        self._out.append(data)
        self.queued += len(data)
        self.mark()

    def end_now(self) -> None:
        """Cancel the open requests, and close the connection once the queued bytes are sent."""
        self._end_connection()

    def _head(
        self,
        response: Response,
        length: int | None,
        *,
        keep_alive: bool,
        request: Request | None = None,
    ) -> bytes:
        is_http10, cors = (request.is_http10, request.cors) if request is not None else (False, ())
        version = "1.0" if is_http10 else "1.1"
        head = _first_lines(version, response.status, response.content_type, cors)
        if response.headers:
            head += _lines(response.headers)
        date = b"Date: %b\r\n" % self._date().encode() if self._date is not None else b""
        if keep_alive and length is not None and not is_http10:
            return b"%b%b%bContent-Length: %d\r\n\r\n" % (head, response.lines, date, length)
        head += response.lines + date
        if length is not None:
            head += b"Content-Length: %d\r\n" % length
        elif not is_http10:
            head += b"Transfer-Encoding: chunked\r\n"
        if not keep_alive:
            head += b"Connection: close\r\n"
        elif is_http10:
            head += b"Connection: keep-alive\r\n"
        return head + b"\r\n"

    def _keeps_alive(self, request: Request) -> bool:
        return request.keep_alive and not self._draining

    def answer(self, request: Request, response: Response) -> None:
        """Send a complete response to the current request."""
        if request is not self._current:
            return
        if response.status >= 400 and not request.is_failed_call:
            self._routes.on_error(self.peer, request.raw_path, response)
        if self._switched is not None:
            line = response.body.rstrip(b"\n") + b"\n" if response.body else b""
            self.put(self._switched.framed(line) + self._switched.ending())
            self._answered(request, keep_alive=self._keeps_alive(request))
            return
        request.keep_alive &= not response.closes
        keep_alive = request.keep_alive and not self._draining
        head = self._head(response, len(response.body), keep_alive=keep_alive, request=request)
        self.put(head if request.method == "HEAD" else head + response.body)
        self._answered(request, keep_alive=keep_alive)

    def begin(self, request: Request, response: Response) -> None:
        """Send the headers of a response of unknown length."""
        if request is not self._current:
            return
        if self._switched is None:
            request.keep_alive &= not request.is_http10  # HTTP/1.0 ends it by closing
            keep_alive = self._keeps_alive(request)
            self.put(self._head(response, None, keep_alive=keep_alive, request=request))
        if response.body:
            self.write_chunk(request, response.body)

    def write_chunk(self, request: Request, data: bytes) -> None:
        """Send one chunk. An empty chunk would end the response, so it is skipped."""
        if request is not self._current or not data:
            return
        if self._switched is not None:
            self.put(self._switched.framed(data))
        elif request.method != "HEAD":
            self.put(data if request.is_http10 else b"%x\r\n%b\r\n" % (len(data), data))

    def end(self, request: Request) -> None:
        """Send the last chunk."""
        if request is self._current:
            if self._switched is not None:
                self.put(self._switched.ending())
            elif request.method != "HEAD" and not request.is_http10:
                self.put(b"0\r\n\r\n")
            self._answered(request, keep_alive=self._keeps_alive(request))

    def _answered(self, request: Request, *, keep_alive: bool) -> None:
        self._current = None
        if not keep_alive or (self._state is not _OPEN and not self._pending):
            self._end_connection()
        else:
            self.wake_at = self._clock() + self.limits.http1_idle_timeout
        self.mark()

    def _end_connection(self) -> None:
        self.closed = True
        self._body.clear()
        self.release_upload()
        self.wake_at = NEVER
        self._pending.clear()
        self._count_backlog()
        current, self._current = self._current, None
        if current is not None:
            current.cancel()
        self.mark()

    def data_to_send(self, amount: int | None = None) -> bytes:
        """Remove and return all queued output; `amount` is ignored for HTTP/1.1."""
        del amount
        self.dirty = False
        if self._pending:
            self._next()
            if self._pending and self._current is None:
                self.mark()
        if not self._out:
            return b""
        data = self._out[0] if len(self._out) == 1 else b"".join(self._out)
        self._out, self.queued = [], 0
        if self._current is not None:
            self._current.resume()
        return data

    def wake(self, now: float) -> None:
        """Close a connection that is idle or incomplete for too long."""
        if now >= self.wake_at and not self.closed:
            if self._target or self._body_size:
                self._routes.on_error(self.peer, b"", Response(408))
                self.put(self._head(Response(408), 0, keep_alive=False))
            self._end_connection()

    def drain(self) -> None:
        """Start a graceful shutdown: the connection closes after the current response."""
        self._draining = True
        if self._current is not None:
            self._current.drain()
        if not self.busy and not self.closed:
            self._end_connection()

    def ended(self) -> bool:
        """Handle the client's half-close; return whether responses remain to be sent.

        A streaming response that has already started is not waited for, because it might never end.
        """
        if self._state is _OPEN:
            self._state = _State.LAST_REQUEST
        if self._switched is not None:
            return False
        current = self._current
        if self._pending or (current is not None and not current.begun):
            return True
        if self._out:  # the final bytes
            self._end_connection()
        return bool(self._out)

    def lost(self) -> None:
        """Cancel all requests, because the client has disconnected."""
        self._out, self.queued = [], 0
        self._end_connection()
        self.on_dirty = None
        # The upgraded protocol and the parser refer back to this object. Break these cycles,
        # because the garbage collector may be disabled.
        self._switched = None
        del self._parser


class _RefusedError(Exception):
    """A request exceeds a size limit, or its headers are invalid."""

    def __init__(self, status: int, reason: str = "") -> None:
        super().__init__(reason or REASONS[status])
        self.status = status
