"""A request served from the header cache is identical to a parsed one."""

from __future__ import annotations

import pytest

from trouped.net.http.header_cache import HEADS_MAX, HeaderCache
from trouped.net.http.http1 import Http1Connection
from trouped.net.http.http2 import Limits
from trouped.net.http.messages import Request
from trouped.net.http.routes import HttpRoutes

HOST = b"Host: x:1\r\n"
FORM = HOST + b"Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\n"
REQUESTS = (
    (b"GET /v2/keys/a?recursive=true&x=%20 HTTP/1.1", HOST, b""),
    (b"PUT /v2/keys/a HTTP/1.1", FORM, b"value=1"),
    (b"PUT /v2/keys/b HTTP/1.1", FORM, b"value=2"),
    (b"PUT /v2/keys/b HTTP/1.1", FORM, b"\r\n\r\n=12"),
    (b"PUT /v2/keys/b HTTP/1.0", FORM, b"value=2"),
    (b"GET http://x/v2/keys/a HTTP/1.1", HOST, b""),
    (b"GET /a HTTP/1.1", HOST + b"Connection: close\r\n", b""),
    (b"GET /a HTTP/1.1", HOST + b"Upgrade: websocket\r\nConnection: upgrade\r\n", b""),
    (b"PUT /a HTTP/1.1", HOST + b"Transfer-Encoding: chunked\r\n", b"1\r\na\r\n0\r\n\r\n"),
    (b"OPTIONS * HTTP/1.1", HOST, b""),
)


class Everything(HttpRoutes):
    """A router that accepts any request and never responds."""

    def handle(self, request: Request) -> None:
        pass


class Listener(Http1Connection):
    """A connection that exposes the requests it has parsed."""

    def requests(self) -> list[tuple[object, ...]]:
        waiting = [self._current, *self._pending] if self._current else self._pending
        return [
            (r.method, r.path, r.query_string, r.headers, r.body, r.keep_alive, r.is_http10)
            for r in waiting
        ]


def parsed(data: list[bytes], heads: HeaderCache) -> tuple[list[tuple[object, ...]], bool]:
    listener = Listener(Everything(heads=heads), Limits(), lambda: 0.0)
    for piece in data:
        listener.receive(piece)
    return listener.requests(), listener.closed


@pytest.mark.parametrize(("line", "headers", "body"), REQUESTS)
def test_cached_headers_match_the_parsed_ones(line: bytes, headers: bytes, body: bytes) -> None:
    heads = HeaderCache()
    data = b"%b\r\n%b\r\n%b" % (line, headers, body)
    for other_line, other_headers, other_body in REQUESTS:
        parsed([b"%b\r\n%b\r\n%b" % (other_line, other_headers, other_body)], heads)

    whole, pieces = parsed([data], heads), parsed([data[:9], data[9:]], HeaderCache())

    assert whole == pieces
    assert len(whole[0]) == 1


@pytest.mark.parametrize(
    "data",
    [
        b"PUT /a HTTP/1.1\r\n%b\r\nvalue=1GET /b HTTP/1.1\r\n%b\r\n" % (FORM, HOST),
        b"PUT /a HTTP/1.1\r\n%b\r\nvalu" % FORM,
        b"PUT /a HTTP/1.1\r\n%b" % FORM,
        b"PUT /\x01 HTTP/1.1\r\n%b\r\nvalue=1" % FORM,
        b"PUT /a b HTTP/1.1\r\n%b\r\nvalue=1" % FORM,
    ],
)
def test_input_that_is_not_exactly_one_request_is_parsed(data: bytes) -> None:
    heads = HeaderCache()
    parsed([b"PUT /a HTTP/1.1\r\n%b\r\nvalue=1" % FORM], heads)

    assert heads.find(data, Limits()) is None


def test_consecutive_requests_are_all_read_with_or_without_the_cache() -> None:
    one = b"PUT /a HTTP/1.1\r\n%b\r\nvalue=1" % FORM

    requests, _ = parsed([one, one, one[:20], one[20:], one, one + one], HeaderCache())

    assert [body for *_, body, _, _ in requests] == [b"value=1"] * 6


def test_cache_size_is_bounded() -> None:
    heads = HeaderCache()

    for number in range(HEADS_MAX + 1):
        heads.learn(b"GET / HTTP/1.1\r\nHost: %d\r\n\r\n" % number, {}, 0)

    assert heads.find(b"GET / HTTP/1.1\r\nHost: 0\r\n\r\n", Limits()) is None
    assert heads.find(b"GET / HTTP/1.1\r\nHost: %d\r\n\r\n" % HEADS_MAX, Limits()) is not None
