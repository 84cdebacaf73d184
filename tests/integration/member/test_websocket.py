"""JSON clients by WebSocket: streams as a running etcd 3.5.1 tells them, and what they cost."""

from __future__ import annotations

import json
from typing import Any

import pytest
from wsproto.events import CloseConnection

from tests.support.api.json_answers import Exchange, plain
from tests.support.websocket import WebSocketClient
from trouped.pytest_trouped.member import Member

pytestmark = pytest.mark.e2e


def watched(member: Member) -> list[Any]:
    """Hold a dialog: three watches of which one is cancelled, a put between."""
    told: list[Any] = []
    with WebSocketClient(member.endpoint, "/v3/watch") as client:
        told.append(client.is_alive())
        client.send('{"create_request":{"key":"d3M="}}')
        told.append(client.message())
        client.send('{"create_request":{"key":"eA=="}}\n{"create_request":{"key":"eQ=="}}')
        told += [client.message(), client.message()]
        Exchange("POST", "/v3/kv/put", {}, '{"key":"d3M=","value":"MQ=="}').asked_of(
            member.endpoint
        )
        told.append(client.message())
        client.send('{"cancel_request":{"watch_id":"1"}}')
        told.append(client.message())
    return [plain(message) if isinstance(message, str) else message for message in told]


def test_a_watch_is_a_dialog_as_with_etcd(member: Member, etcd_member: Member) -> None:
    assert watched(member) == watched(etcd_member)


def test_a_lease_is_kept_alive_message_by_message(member: Member, etcd_member: Member) -> None:
    told = []
    for server in (member, etcd_member):
        grant = Exchange("POST", "/v3/lease/grant", {}, '{"TTL":"100","ID":"9"}')
        grant.asked_of(server.endpoint)
        with WebSocketClient(server.endpoint, "/v3/lease/keepalive") as client:
            for lease in "9", "9", "5":
                client.send(f'{{"ID":"{lease}"}}')
                told.append(plain(str(client.message()))[0]["result"].get("TTL"))

    assert told == ["100", "100", None] * 2


def test_a_call_is_answered_and_closed(member: Member) -> None:
    """etcd waits for the end of the request, which a WebSocket doesn't have."""
    with WebSocketClient(member.endpoint, "/v3/kv/range") as client:
        client.send("")
        client.send("{}")

        answer, *rest = client.messages()

    assert json.loads(answer) == {"code": 3, "message": "etcdserver: key is not provided"}
    assert not rest


def test_who_closes_ends_the_call(member: Member) -> None:
    with WebSocketClient(member.endpoint, "/v3/watch") as client:
        client.send('{"create_request":{"key":"d3M="}}')
        client.message()

        client.send_event(CloseConnection(1000))

        assert client.message() == 1000


def test_a_token_comes_as_browsers_can_send_it(member: Member) -> None:
    """Behind `Bearer` in the subprotocols, or as a cookie."""
    root = '{"name":"root","password":"pw"}'
    steps = [
        ("user/add", root),
        ("role/add", '{"name":"root"}'),
        ("user/grant", '{"user":"root","role":"root"}'),
        ("enable", "{}"),
        ("authenticate", root),
    ]
    for path, body in steps:
        answer = Exchange("POST", f"/v3/auth/{path}", {}, body).asked_of(member.endpoint)
    token = json.loads(answer.answer)["token"]
    cookie = [("Cookie", f"a=b; token={token}")]
    told = []
    try:
        for headers, bearer in (((), ("Bearer", token)), (cookie, ()), ((), ("Bearer", "x"))):
            with WebSocketClient(member.endpoint, "/v3/kv/range", headers, *bearer) as client:
                assert client.subprotocol == (bearer[0] if bearer else None)
                client.send('{"key":"bm9uZQ=="}')
                told.append(json.loads(str(client.message())).get("message"))
    finally:
        Exchange("POST", "/v3/auth/disable", {"Authorization": token}, "{}").asked_of(
            member.endpoint
        )

    assert told == [None, None, "etcdserver: invalid auth token"]


def test_a_member_that_ends_says_so(member: Member) -> None:
    """The last test: it stops the member."""
    with WebSocketClient(member.endpoint, "/v3/watch") as client:
        client.send('{"create_request":{"key":"d3M="}}')
        client.message()

        member.terminate()

        told, *rest = client.messages()
    assert json.loads(told)["error"]["message"] == "etcdserver: server stopped"
    assert not rest
