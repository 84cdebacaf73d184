"""The HTTP router: maps paths to handlers, and applies the host whitelist and CORS as etcd does."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from trouped.net.containment import contain
from trouped.net.http.messages import NO_SNIFFING, NOT_FOUND, REASONS, Request, Response

_ESCAPED: Final = str.maketrans(
    {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"}
)
ANY_HOST: Final = frozenset(("*",))
_CORS: Final = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_NO_CORS_PREFIX: Final = "/debug/actors"
"""The prefix of trouped's own debug endpoints, which never allow cross-origin access."""
_UNKNOWN_HOST: Final = b"""
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist %b

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).

"""  # etcd's text


def host_of(header: str) -> str:
    """Return the host name in a Host header, without its port."""
    name, colon, port = header.rpartition(":")
    if not (colon and port.isdigit()):
        return header
    return name[1:-1] if name.startswith("[") and name.endswith("]") else name


def method_not_allowed(allowed: str) -> Response:
    """Return a 405 response; `allowed` lists the methods that the path supports."""
    return Response(405, b"Method Not Allowed\n", headers=(("Allow", allowed), *NO_SNIFFING))


def clean_path(path: str) -> str:
    """Return a URL path without empty, `.` and `..` segments; a trailing slash is kept."""
    if path.startswith("/") and "//" not in path and "/." not in path:
        return path  # most are clean
    cleaned = "/" + posixpath.normpath(path).lstrip("/")
    return f"{cleaned}/" if path.endswith("/") and cleaned != "/" else cleaned


def redirect(request: Request, path: str) -> Response:
    """Return a 307 redirect to `path`, which preserves the method, the query and the body."""
    target = f"{path}?{request.query_string}" if request.query_string else path
    body, content_type = b"", ""
    if request.method in ("GET", "HEAD"):
        text = f'<a href="{target.translate(_ESCAPED)}">{REASONS[307]}</a>.\n\n'
        body, content_type = text.encode("latin-1"), "text/html; charset=utf-8"
    return Response(307, body, content_type, headers=(("Location", target),))


Handler = Callable[[Request], Response | None]


@dataclass(slots=True, kw_only=True)
class HttpRoutes:
    """The routing table: handlers by exact path, or by prefix for a path that ends in `/`.

    The longest prefix wins. A handler returns its response, or returns None and replies later.
    """

    hosts: frozenset[str] = ANY_HOST
    """Host names allowed without TLS (--host-whitelist). `*` or an empty set allows any."""
    origins: frozenset[str] | None = None
    """Origins allowed by CORS (--cors). `*` or an empty set allows any; None disables CORS."""
    websockets: tuple[str, ...] = ()
    """The path prefixes under which a client may upgrade to WebSocket."""
    is_secure: bool = False
    """Whether these are the routes of TLS connections (`for_tls`)."""
    observe: Callable[[Request], None] | None = None
    """Called with each request before it is handled."""
    on_error: Callable[[str, bytes, Response], None] = lambda peer, path, response: None
    """Called with the client's address, the path and the error that answers a request.

    The path is empty if the request could not be read. Errors of gRPC calls are left out.
    """
    not_found: Callable[[Request], Response] = lambda request: NOT_FOUND
    """Returns the response for a path that has no handler."""
    _exact: dict[str, tuple[Handler, frozenset[str]]] = field(default_factory=dict)
    _prefixes: dict[str, tuple[Handler, frozenset[str]]] = field(default_factory=dict)
    _prefix_pattern: re.Pattern[str] | None = None  # matches the prefixes, longest first
    _unclean: bytes = b"\0"  # the prefix of `add_unclean`; the default matches no path
    _unclean_route: tuple[Handler, frozenset[str]] | None = None

    def for_tls(self) -> HttpRoutes:
        """Return a copy for TLS connections, to which the host whitelist does not apply."""
        return replace(self, hosts=ANY_HOST, is_secure=True)

    def add(self, path: str, handler: Handler, *methods: str) -> None:
        """Register a handler for a path. Without `methods`, it serves GET and HEAD."""
        table = self._prefixes if path.endswith("/") and path != "/" else self._exact
        assert path not in table, path
        table[path] = (handler, frozenset(methods or ("GET", "HEAD")))
        self._prefix_pattern = None

    def add_unclean(self, path: str, handler: Handler, *methods: str) -> None:
        """Register a handler for a path prefix, and exempt the prefix from path normalization.

        The router normally redirects a path that contains `//`, `.` or `..`. This handler gets
        those paths unchanged and normalizes them itself. Only one prefix can be registered in this
        way.
        """
        self.add(path, handler, *methods)
        self._unclean, self._unclean_route = path.encode(), self._prefixes[path]

    def find(self, path: str) -> tuple[Handler, frozenset[str]] | None:
        """Return the handler of a path and the HTTP methods it supports, or None."""
        found = self._exact.get(path)
        if found is not None:
            return found
        if self._prefix_pattern is None:
            prefixes = sorted(self._prefixes, key=len, reverse=True)
            self._prefix_pattern = re.compile("|".join(map(re.escape, prefixes)) or "(?!)")
        below = self._prefix_pattern.match(path)
        return self._prefixes[below[0]] if below is not None else None

    def handle(self, request: Request) -> None:
        """Dispatch a request to its handler.

        The router itself answers a disallowed Host (421), a CORS preflight, a path that is not
        normalized (a redirect, as in Go), an unknown path (404) and an unsupported method (405).
        """
        if self.observe is not None:
            self.observe(request)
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
            found = self._unclean_route
        else:
            path = request.raw_path.decode("latin-1")
            if request.method != "CONNECT" and (cleaned := clean_path(path)) != path:
                request.reply(redirect(request, cleaned))
                return
            found = self.find(request.path)
        if found is None:
            request.reply(self.not_found(request))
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
        any_origin = "*" in origins
        origin = "*" if any_origin else request.headers.get("origin", "")
        if not (any_origin or origin in origins) or request.path.startswith(_NO_CORS_PREFIX):
            return ()
        return (*_CORS, ("Access-Control-Allow-Origin", origin))
