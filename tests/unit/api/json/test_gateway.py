"""JSON clients without a member: what they are told, and what slow and rude ones cost."""

from __future__ import annotations

import json
import subprocess
import sys
import tracemalloc
from time import process_time
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.json_answers import Exchange, recorded
from tests.support.api.json_gateway import Site
from tests.support.api.wire import Clock
from trouped.actors.gateway.json_routes import JsonRoutes
from trouped.api.json.codec import pieces, to_json
from trouped.api.json.go_errors import reason
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import LEASE_NOT_FOUND, NO_LEADER, Code
from trouped.net.grpc.call import PREFIX
from trouped.net.grpc.connection import Limits
from trouped.net.http.http1 import Http1Connection, HttpRoutes


def split(answer: bytes) -> tuple[int, Any]:
    """Return the status and what the JSON says."""
    head, _, body = answer.partition(b"\r\n\r\n")
    return int(head.split(b" ")[1]), json.loads(body)


def unchunked(data: bytes) -> bytes:
    body = b""
    while data:
        size, _, data = data.partition(b"\r\n")
        body += data[: int(size, 16)]
        data = data[int(size, 16) + 2 :]
    return body


MALFORMED = [
    exchange
    for exchange in recorded()
    if exchange.path == "/v3/kv/range"
    and exchange.status == 400
    and "etcdserver" not in exchange.answer
]
ANSWERED = [
    exchange
    for exchange in recorded()
    if exchange.path == "/v3/kv/range" and exchange.status == 200 and exchange.answer
]


@pytest.mark.parametrize("exchange", MALFORMED, ids=lambda exchange: exchange.body)
def test_what_is_malformed_is_refused_as_by_etcd(exchange: Exchange) -> None:
    site = Site()

    status, _ = split(site.post(exchange.path, exchange.body, *header_lines(exchange)))

    assert status == 400
    assert site.calls == []


def header_lines(exchange: Exchange) -> list[str]:
    return [f"{name}: {value}" for name, value in exchange.headers.items()]


@pytest.mark.parametrize("exchange", ANSWERED, ids=lambda exchange: exchange.body)
def test_a_request_is_read_and_answered_as_by_etcd(exchange: Exchange) -> None:
    site = Site()
    site.post(exchange.path, exchange.body, *header_lines(exchange))
    (call, data) = site.calls[0]
    theirs = json.loads(exchange.answer)

    call.reply(response(theirs).SerializeToString())

    assert pb.RangeRequest.FromString(data).key in (b"foo", b"fo", b"a", b"\0")
    assert split(site.connection.data_to_send()) == (200, theirs)


def response(answer: dict[str, Any]) -> pb.RangeResponse:
    """Return the message that etcd wrote as JSON."""
    from google.protobuf.json_format import ParseDict

    return ParseDict(answer, pb.RangeResponse())


def test_an_error_has_its_status_code_and_text() -> None:
    site = Site()
    site.post("/v3/kv/range", "{}")

    site.calls[0][0].fail(LEASE_NOT_FOUND)

    answer = split(site.connection.data_to_send())
    assert answer == (404, {"code": 5, "message": "etcdserver: requested lease not found"})
    assert site.method.handled[Code.NOT_FOUND] == 1


def test_the_token_and_metadata_go_with_the_call_and_who_is_refused_is_told() -> None:
    site = Site(refused=NO_LEADER)

    answer = site.post(
        "/v3/kv/range",
        "{}",
        "Authorization: token",
        "Grpc-Metadata-HasLeader: true",
        "X-Other: 1",
    )

    assert site.seen == [{b"authorization": b"token", b"hasleader": b"true"}]
    assert split(answer) == (503, {"code": 14, "message": "etcdserver: no leader"})
    assert site.calls == []


def test_a_call_is_never_made_in_the_name_of_a_certificate() -> None:
    site = Site()
    site.connection.peer_common_name = "root"

    site.post("/v3/kv/range", "{}")

    assert site.calls[0][0].connection.certificate_name == ""


def test_a_method_that_is_not_built_is_unimplemented() -> None:
    answer = Site().post("/v3/kv/put", "{}")

    text = "unknown method Put for service etcdserverpb.KV"
    assert split(answer) == (501, {"code": 12, "message": text})


def test_a_time_out_ends_the_call_and_an_answer_its_timer() -> None:
    site = Site()
    site.post("/v3/kv/range", "{}", "Grpc-Timeout: 1S")
    site.timers[0].due()
    late = split(site.connection.data_to_send())
    site.post("/v3/kv/range", "{}", "Grpc-Timeout: 1S")
    site.calls[1][0].reply(b"")

    assert late == (504, {"code": 4, "message": "context deadline exceeded"})
    assert site.calls[0][0].cancelled
    assert site.timers[1].cancelled


def test_a_client_that_goes_cancels_its_call() -> None:
    site = Site()
    closed: list[bool] = []
    site.post("/v3/kv/range", "{}")
    call = site.calls[0][0]
    call.on_close = lambda: closed.append(True)

    site.connection.lost()

    assert (call.cancelled, closed) == (True, [True])


def test_a_body_over_the_limit_is_refused_before_it_is_read() -> None:
    site = Site()
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n"

    site.connection.receive(head)

    assert site.connection.data_to_send().startswith(b"HTTP/1.1 413 ")
    assert site.connection.closed


def test_a_message_over_the_limit_is_refused_as_by_etcd() -> None:
    site = Site()
    limit = Limits().message_bytes_max

    answer = site.post("/v3/kv/range", '{"key":"' + "A" * (limit * 4 // 3 + 4) + '"}')

    status, told = split(answer)
    assert (status, told["code"]) == (429, 8)
    assert told["message"].startswith("grpc: received message larger than max (")


@pytest.mark.parametrize(
    ("path", "body"),
    [("kv/txn", '{"compare":[' + '{"key":""},' * 100_000 + "{}]}"), ("watch", "{}" * 100_000)],
)
def test_a_body_of_too_many_values_holds_nobody_up(path: str, body: str) -> None:
    site = Site()

    answer = site.post(f"/v3/{path}", body)

    text = "etcdserver: too many operations in txn request"
    assert split(answer) == (400, {"code": 3, "message": text})


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ('{"key":"\\ud800"}', "proto: syntax error: invalid escape code in string"),
        ('{"key":"\\ud83d\\ude00"}', 'proto: invalid value for bytes field key: "\U0001f600"'),
        ('{"key":"\\x"}', "invalid character 'x' in string escape code"),
        ('{"key":"\\u00"}', "invalid character '\"' in \\u hexadecimal character escape"),
        ('{"key":"\t"}', "invalid character '\\t' in string literal"),
        ('{"key":tru}', "invalid character '}' in literal true (expecting 'e')"),
        ('{"x":\u00a0true}', "invalid character 'Â' looking for beginning of value"),
        ('{"x":\u3000false}', "invalid character 'ã' looking for beginning of value"),
        ('{"x":\vnull}', "invalid character '\\v' looking for beginning of value"),
        ('{"x":\f true}', "invalid character '\\f' looking for beginning of value"),
        (b'{"x":\xa0true}', "invalid character '\\u00a0' looking for beginning of value"),
        ('{"limit":-}', "invalid character '}' in numeric literal"),
        ('{"limit":1.}', "invalid character '}' after decimal point in numeric literal"),
        ('{"limit":1e+}', "invalid character '}' in exponent of numeric literal"),
        ('{"limit":1-}', "invalid character '-' after object key:value pair"),
        ("{-1:0}", "invalid character '-' looking for beginning of object key string"),
        ('{"x":["a]" 1]}', "invalid character '1' after array element"),
        ('{"x":[{}] 1}', "invalid character '1' after object key:value pair"),
        ('{"key":"\\u0041', "unexpected EOF"),
        ('{"key":"Zm9v\\n1e5"}', 'proto: invalid value for bytes field key: "Zm9v\\n1e5"'),
        (b'{"key":"\xff"}', "proto: syntax error: invalid UTF-8 in string"),
        (b"\xff{}", "invalid character 'ÿ' looking for beginning of value"),
        ("\ufeff{}", "invalid character 'ï' looking for beginning of value"),
        ('{"x":' + "[" * 10_001, "invalid character '[' exceeded max depth"),
        ('{"prev_kv":true,"key":null,"key":""}', 'proto: duplicate field "key"'),
        ('{"sort_order":1,"sortOrder":1}', 'proto: duplicate field "sortOrder"'),
    ],
)
def test_what_is_wrong_is_told_in_the_words_of_go(body: str | bytes, text: str) -> None:
    answer = Site().post("/v3/kv/range", body)

    assert split(answer) == (400, {"code": 3, "message": text})


def test_a_double_name_among_many_is_found_soon() -> None:
    site = Site()
    names = [*range(10_000), "key", "key"]
    began = process_time()

    answer = site.post("/v3/kv/range", "{" + ",".join(f'"{name}":""' for name in names) + "}")

    assert split(answer)[1]["message"] == 'proto: duplicate field "key"'
    assert process_time() - began < 1.0


def test_an_error_behind_a_long_value_is_found_soon_and_in_little_memory() -> None:
    text = '{"value":"' + "a" * 4_000_000 + '" 1}'
    with pytest.raises(json.JSONDecodeError) as caught:
        json.loads(text)
    tracemalloc.start()
    try:
        said = reason(caught.value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert said == "invalid character '1' after object key:value pair"
    assert peak < 4 * len(text)


def test_who_comes_before_the_member_is_ready_waits() -> None:
    site = Site()
    held = [True]
    door = JsonRoutes(
        SimpleNamespace(call_soon=None, call_later=None),
        {},
        lambda *_: None,
        lambda *_: None,
        1,
        1,
        lambda: held[0],
    )
    routes = HttpRoutes()
    door.add_to(routes)
    site.connection = Http1Connection(routes, Limits(), Clock())

    early = site.post("/v3/kv/nothing", "{}")
    held[0] = False
    door.release()

    assert early == b""
    assert split(site.connection.data_to_send())[0] == 404


@pytest.mark.parametrize(
    ("name", "users", "status"), [("alice", True, 400), ("alice", False, 404), ("", True, 404)]
)
def test_who_shows_a_name_is_told_that_the_gateway_ignores_it(
    name: str, users: bool, status: int
) -> None:
    site = Site()
    loop = SimpleNamespace(call_soon=None, call_later=None)
    nothing = [lambda *_: None] * 2
    door = JsonRoutes(loop, {}, *nothing, 1, 1, lambda: False, lambda: users)
    routes = HttpRoutes()
    door.add_to(routes)
    site.connection = Http1Connection(routes, Limits(), Clock(), peer_common_name=name)

    answer = site.post("/v3/kv/nothing", "{}")

    assert answer.startswith(f"HTTP/1.1 {status} ".encode())
    assert (b"CommonName of client sending" in answer) is (status == 400)


@pytest.mark.thorough
def test_a_long_answer_is_written_as_it_is_read() -> None:
    site = Site()
    site.post("/v3/kv/range", "{}")
    answer = pb.RangeResponse(count=2**40, more=True)
    answer.header.revision = 7
    for number in range(20_000):
        answer.kvs.add(key=b"%d" % number, value=b"x" * 100, version=number)

    site.calls[0][0].reply(answer.SerializeToString())
    data, most, turns = b"", 0, 0
    while site.later:
        site.turn()
        turns += 1
        if turns % 5 == 0 or not site.later:  # the client reads now and then
            most = max(most, site.connection.queued)
            data += site.connection.data_to_send()
    data += site.connection.data_to_send()

    told = json.loads(unchunked(data.partition(b"\r\n\r\n")[2]))
    assert response(told) == answer
    assert turns > 5
    assert most < 2 * Limits().stream_queue_bytes


def test_a_stream_gives_its_requests_and_tells_its_messages_line_by_line() -> None:
    site = Site()
    body = '{"create_request":{"key":"YQ=="}}\n{"progress_request":{}}'
    site.post("/v3/watch", body)
    stream = site.streams[0]
    one = pb.WatchResponse(watch_id=1).SerializeToString()
    two = pb.WatchResponse(watch_id=2, created=True).SerializeToString()

    stream.call.send(one)
    framed = b"".join(PREFIX.pack(0, len(message)) + message for message in (one, two))
    stream.call.send_framed(framed, 2)
    stream.call.finish(Code.UNAVAILABLE, "bye")

    told = unchunked(site.connection.data_to_send().partition(b"\r\n\r\n")[2])
    assert [json.loads(line) for line in told.splitlines()] == [
        {"result": {"watch_id": "1"}},
        {"result": {"watch_id": "1"}},
        {"result": {"watch_id": "2", "created": True}},
        {"error": {"code": 14, "message": "bye"}},
    ]
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
    progress = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
    assert stream.told == [create, progress, "half-closed"]


def test_a_stream_nobody_reads_is_not_writable_until_somebody_does() -> None:
    site = Site()
    site.post("/v3/watch", '{"create_request":{"key":"YQ=="}}')
    stream = site.streams[0]
    event = pb.WatchResponse(cancel_reason="x" * 10_000).SerializeToString()

    sent = 0
    while stream.call.writable:
        stream.call.send(event)
        sent += 1
    site.connection.data_to_send()

    assert sent == Limits().stream_queue_bytes // 10_000 + 1
    assert stream.told[-1] == "room"
    assert stream.call.writable


def test_a_stream_ends_with_its_client_and_with_the_server() -> None:
    gone, drained = Site(), Site()
    for site in (gone, drained):
        site.post("/v3/watch", '{"create_request":{"key":"YQ=="}}')

    gone.connection.lost()
    drained.connection.drain()

    assert [site.streams[0].told[-1] for site in (gone, drained)] == ["cancelled"] * 2
    error = {"error": {"code": 14, "message": "etcdserver: server stopped"}}
    answer = drained.connection.data_to_send()
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert json.loads(unchunked(answer.partition(b"\r\n\r\n")[2])) == error


def test_a_stream_that_fails_at_once_has_the_status_of_its_error() -> None:
    site = Site(refused=NO_LEADER)

    answer = site.post("/v3/watch", "{}")

    assert answer.startswith(b"HTTP/1.1 503 ")
    error = {"error": {"code": 14, "message": "etcdserver: no leader"}}
    assert json.loads(unchunked(answer.partition(b"\r\n\r\n")[2])) == error


@pytest.mark.e2e
def test_a_gateway_without_json_clients_loads_nothing_for_them() -> None:
    program = (
        "import sys, trouped.actors.gateway.actor\n"
        "assert not {'trouped.api.json.gateway', 'google.protobuf.json_format'} & set(sys.modules)"
    )

    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_long_answer_is_written_as_a_short_one() -> None:
    answer = pb.RangeResponse(count=7, more=True)
    answer.header.revision = 5
    for number in range(3):
        answer.kvs.add(key=b"%d" % number, value=bytes(5000), version=number)

    assert "".join(pieces(answer)) == to_json(answer)
