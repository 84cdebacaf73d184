"""WebSocket without a member: broken offers, and what slow and rude clients cost."""

from __future__ import annotations

import json

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.connection import Connection
from wsproto.events import (
    AcceptConnection,
    CloseConnection,
    Event,
    Request,
    TextMessage,
)

from tests.support.api.json_gateway import Site
from trouped.etcdpb import rpc_pb2 as pb
from trouped.net.grpc.connection import Limits

CREATE = '{"create_request":{"key":"YQ=="}}'


class Client:
    """One WebSocket to a Site."""

    def __init__(self, path: str = "/v3/watch") -> None:
        self.site = Site()
        self._frames = WSConnection(ConnectionType.CLIENT)
        self.say(Request(host="x", target=path))
        (accepted,) = self.told()
        assert isinstance(accepted, AcceptConnection)

    def say(self, *events: Event) -> None:
        """Send events in one piece."""
        self.site.connection.receive(b"".join(map(self._frames.send, events)))

    def told(self) -> list[Event]:
        """Return what the server has said."""
        self._frames.receive_data(self.site.connection.data_to_send())
        return list(self._frames.events())


def test_requests_are_carried_out_as_they_come() -> None:
    client = Client()
    client.say(TextMessage(CREATE), TextMessage(CREATE))
    client.say(TextMessage(CREATE[:9], message_finished=False), TextMessage(CREATE[9:]))

    (stream,) = client.site.streams
    stream.call.send(pb.WatchResponse(watch_id=1).SerializeToString())

    assert stream.told == [pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))] * 3
    (message,) = client.told()
    assert isinstance(message, TextMessage)
    assert json.loads(message.data) == {"result": {"watch_id": "1"}}


def test_who_does_not_wait_for_the_answer_to_the_offer_is_heard() -> None:
    site, frames = Site(), Connection(ConnectionType.CLIENT)
    offer = WSConnection(ConnectionType.CLIENT).send(Request(host="x", target="/v3/watch"))

    site.connection.receive(offer + frames.send(TextMessage(CREATE)))

    assert len(site.streams[0].told) == 1


def test_who_goes_cancels_the_call() -> None:
    for go in (
        lambda client: client.say(CloseConnection(1000)),
        lambda client: client.site.connection.lost(),
    ):
        client = Client()
        client.say(TextMessage(CREATE))

        go(client)

        assert client.site.streams[0].told[-1] == "cancelled"
        assert client.site.connection.closed


def test_a_message_over_the_limit_ends_the_connection_before_it_is_whole() -> None:
    client = Client()
    part = TextMessage("x" * (1 << 20), message_finished=False)

    sent = 0
    while not client.site.connection.closed:
        client.say(part)
        sent += 1 << 20

    assert sent <= Limits().http1_body_bytes_max + (1 << 20)
    (close,) = client.told()
    assert isinstance(close, CloseConnection)
    assert close.code == 1009


def test_a_stream_nobody_reads_is_not_writable_until_somebody_does() -> None:
    client = Client()
    client.say(TextMessage(CREATE))
    (stream,) = client.site.streams
    event = pb.WatchResponse(cancel_reason="x" * 10_000).SerializeToString()

    sent = 0
    while stream.call.writable:
        stream.call.send(event)
        sent += 1

    assert sent == Limits().stream_queue_bytes // 10_000 + 1
    assert len(client.told()) == sent
    assert stream.told[-1] == "room"


def test_a_long_answer_is_one_message() -> None:
    client = Client("/v3/kv/range")
    client.say(TextMessage('{"key":"YQ=="}'))
    answer = pb.RangeResponse(kvs=[{"key": b"%d" % number} for number in range(10_000)])

    client.site.calls[0][0].reply(answer.SerializeToString())
    text, events = "", client.told()
    while client.site.later:
        client.site.turn()
        events += client.told()

    *parts, close = events
    text = "".join(part.data for part in parts if isinstance(part, TextMessage))
    assert [part.message_finished for part in parts if isinstance(part, TextMessage)][-1]
    assert len(json.loads(text)["kvs"]) == 10_000
    assert isinstance(close, CloseConnection)


def test_a_broken_frame_ends_the_connection() -> None:
    client = Client()

    client.site.connection.receive(b"\xff" * 100)

    (close,) = client.told()
    assert isinstance(close, CloseConnection)
    assert close.code == 1002


@pytest.mark.parametrize("lacks", ["Sec-WebSocket-Version: 13", "Sec-WebSocket-Key"])
def test_an_offer_that_is_none_is_refused(lacks: str) -> None:
    site = Site()
    lines = [
        "GET /v3/watch HTTP/1.1",
        "Host: x",
        "Connection: keep-alive, Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    ]
    offer = [line for line in lines if not line.startswith(lacks)]

    site.connection.receive("\r\n".join([*offer, "", ""]).encode())

    assert site.connection.data_to_send().startswith(b"HTTP/1.1 400 Bad Request")
    assert site.connection.closed


def test_elsewhere_the_offer_is_ignored() -> None:
    site = Site()
    offer = b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"

    site.connection.receive(offer)

    assert site.connection.data_to_send().startswith(b"HTTP/1.1 404 ")


@pytest.mark.parametrize(
    "cookies", ["flag; token=t", 'a={"b": 1}; token="t"; token=u', "path=/;token=t", "=; token=t"]
)
def test_odd_cookies_do_not_hide_the_token(cookies: str) -> None:
    site = Site()
    offer = Request(host="x", target="/v3/watch", extra_headers=[(b"cookie", cookies.encode())])

    site.connection.receive(WSConnection(ConnectionType.CLIENT).send(offer))

    assert site.seen == [{b"authorization": b"Bearer t"}]
