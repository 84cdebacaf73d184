"""The fast path for plain v2 puts behaves exactly like the general request parser."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.actors.gateway_parts import open_gate
from tests.support.actors.response_memory import response_memory
from tests.support.api.backend import Backend
from trouped.actors.gateway.v2.routes import V2Routes
from trouped.kv.errors import TIMEOUT
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.node import Action, Event, Node, encode_event
from trouped.kv.v2.request import V2Request, decode_request, encode_result
from trouped.net.http.http1 import Http1Connection
from trouped.net.http.http2 import Limits
from trouped.net.http.routes import ANY_HOST, HttpRoutes

FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"
NODE = Node(b"/a", is_dir=False, value=b"1", created=7, modified=7)
EVENT = b'{"action":"set","node":{"key":"/a"}}\n'
READY = {
    "auth_enabled": False,
    "no_space": False,
    "lowest_release": 3,
    "committed_index": 8,
    "term": 2,
    "cluster_id": 1,
}
PLAIN = (
    (b"/a", b"value=1"),
    (b"/a", b"value="),
    (b"/some-dir/b_1/c.txt", b"value=<a=b>\r\n\r\n\xff"),
)
OTHERS = (
    (b"", b"value=1"),
    (b"/", b"value=1"),
    (b"/a/", b"value=1"),
    (b"/a//b", b"value=1"),
    (b"/a/../b", b"value=1"),
    (b"/.a", b"value=1"),
    (b"/%61", b"value=1"),
    (b"/a b", b"value=1"),
    (b"/a?ttl=5", b"value=1"),
    (b"/" + b"a" * 5000, b"value=1"),
    (b"/a", b""),
    (b"/a", b"value=%31"),
    (b"/a", b"value=1+2"),
    (b"/a", b"value=1;2"),
    (b"/a", b"value=1&ttl=5"),
    (b"/a", b"value=1&value=2"),
    (b"/a", b"values=1"),
    (b"/a", b"dir=true"),
)


class Client:
    """A client of a gateway with the fast path enabled (`quick`) or disabled."""

    def __init__(self, *, quick: bool, **status: Any) -> None:
        shared_status = SimpleNamespace(applier=lambda slot: 0, **READY | status)
        self.backend = Backend(status=shared_status)
        unused: Any = None
        v2_routes = V2Routes(
            self.backend,
            unused,
            shared_status,
            unused,
            lambda slot: None,
            response_memory(),
            unguarded=False,
            egress_gate=open_gate(),
        )  # type: ignore[arg-type]
        self._routes = HttpRoutes(origins=ANY_HOST)
        v2_routes.add_to(self._routes)
        self.took: list[bool] = []
        take: Any = self._routes.quick
        self._routes.quick = (
            (lambda *put: self.took.append(take(*put)) or self.took[-1]) if quick else None
        )
        self.connection = Http1Connection(
            self._routes, Limits(), lambda: 0.0, date=lambda: "Thu, 01 Jan 1970 00:00:00 GMT"
        )

    def put(self, path: bytes, body: bytes, form: bytes = FORM) -> None:
        """Send a put twice, because the first one only fills the header cache."""
        head = b"Host: x:1\r\n%bContent-Length: %d\r\n" % (form, len(body))
        request = b"PUT /v2/keys%b HTTP/1.1\r\n%b\r\n%b" % (path, head, body)
        Http1Connection(self._routes, Limits(), lambda: 0.0).receive(request)
        self.backend.proposed.clear()
        self.connection.receive(request)

    def proposed(self) -> list[V2Request]:
        """Return the proposed requests, without their timestamps."""
        found = [decode_request(data) for _, data, _ in self.backend.proposed]
        for each in found:
            object.__setattr__(each, "now", 0)
            object.__setattr__(each, "expires", min(1, each.expires))
        return found


@pytest.mark.parametrize(("path", "body"), PLAIN + OTHERS)
def test_a_put_is_the_same_however_it_is_read(path: bytes, body: bytes) -> None:
    quick, full = Client(quick=True), Client(quick=False)

    quick.put(path, body)
    full.put(path, body)

    assert quick.took[-1] is ((path, body) in PLAIN)
    assert quick.proposed() == full.proposed()
    assert quick.connection.data_to_send() == full.connection.data_to_send()


@pytest.mark.parametrize("status", [{"no_space": True}, {"auth_enabled": True}])
def test_what_would_be_refused_is_not_proposed(status: dict[str, Any]) -> None:
    client = Client(quick=True, **status)

    client.put(*PLAIN[0])

    assert client.proposed() == []
    assert b"errorCode" in client.connection.data_to_send()


def test_a_body_that_is_not_a_form_gives_an_empty_value() -> None:
    client = Client(quick=True)

    client.put(*PLAIN[0], form=b"Content-Type: text/plain\r\n")

    assert [request.value for request in client.proposed()] == [b""]


@pytest.mark.parametrize(
    ("result", "status"),
    [
        (encode_result(7, EVENT), 200),
        (encode_result(7, EVENT, made=True), 201),
        (encode_result(7, encode_event(Event(Action.SET, NODE, None, 0))), 200),
        (encode_result(7, V2Error(V2Code.NOT_A_FILE, b"/a")), 403),
        (None, 500),
    ],
)
@pytest.mark.parametrize("ends", [False, True])
def test_the_answer_is_the_same_too(result: bytes | None, status: int, ends: bool) -> None:
    answers = []
    for client in (Client(quick=True), Client(quick=False)):
        client.put(*PLAIN[0])
        [(_, _, put)] = client.backend.proposed
        if ends:
            client.connection.drain()
        put.fail(TIMEOUT) if result is None else put.answered(5, result)
        answers.append((client.connection.data_to_send(), client.connection.closed))

    assert answers[0] == answers[1]
    assert answers[0][0].startswith(b"HTTP/1.1 %d" % status)
    assert answers[0][1] is ends


def test_a_disconnect_closes_the_pending_put() -> None:
    client = Client(quick=True)
    client.put(*PLAIN[0])
    [(_, _, put)] = client.backend.proposed

    client.connection.lost()

    assert put.closed
