"""The JSON gateway without a member: its responses, and limits on slow or abusive clients."""

import json
import subprocess
import sys
import tracemalloc
from time import process_time
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.connections import make_http1
from tests.support.api.json_answers import Exchange, recorded
from tests.support.api.json_gateway import FakeJsonServer
from tests.support.api.wire import Clock
from trouped.actors.gateway.json_routes import JsonRoutes
from trouped.api.json import call as json_call
from trouped.api.json.codec import to_json
from trouped.api.json.go_errors import reason
from trouped.base.varint import varint
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import LEASE_NOT_FOUND, NO_LEADER, Code
from trouped.net.grpc.connection import Limits
from trouped.net.grpc.frames import PREFIX
from trouped.net.http.routes import HttpRoutes


def split(answer: bytes) -> tuple[int, Any]:
    """Return a response's status and parsed JSON body."""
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
def test_malformed_requests_are_rejected_as_by_etcd(exchange: Exchange) -> None:
    server = FakeJsonServer()

    status, _ = split(server.post(exchange.path, exchange.body, *header_lines(exchange)))

    assert status == 400
    assert server.calls == []


def header_lines(exchange: Exchange) -> list[str]:
    return [f"{name}: {value}" for name, value in exchange.headers.items()]


@pytest.mark.parametrize("exchange", ANSWERED, ids=lambda exchange: exchange.body)
def test_a_request_is_read_and_answered_as_by_etcd(exchange: Exchange) -> None:
    server = FakeJsonServer()
    server.post(exchange.path, exchange.body, *header_lines(exchange))
    (call, data) = server.calls[0]
    theirs = json.loads(exchange.answer)

    call.reply(response(theirs).SerializeToString())

    assert pb.RangeRequest.FromString(data).key in (b"foo", b"fo", b"a", b"\0")
    assert split(server.connection.data_to_send()) == (200, theirs)


def response(answer: dict[str, Any]) -> pb.RangeResponse:
    """Return the message that etcd wrote as JSON."""
    from google.protobuf.json_format import ParseDict

    return ParseDict(answer, pb.RangeResponse())


def test_an_error_has_its_status_code_and_text() -> None:
    server = FakeJsonServer()
    server.post("/v3/kv/range", "{}")

    server.calls[0][0].fail(LEASE_NOT_FOUND)

    answer = split(server.connection.data_to_send())
    assert answer == (404, {"code": 5, "message": "etcdserver: requested lease not found"})
    assert server.method.handled[Code.NOT_FOUND] == 1


def test_the_interceptor_sees_the_token_and_metadata_and_can_reject_the_call() -> None:
    server = FakeJsonServer(refused=NO_LEADER)

    answer = server.post(
        "/v3/kv/range",
        "{}",
        "Authorization: token",
        "Grpc-Metadata-HasLeader: true",
        "X-Other: 1",
    )

    assert server.seen == [{b"authorization": b"token", b"hasleader": b"true"}]
    assert split(answer) == (503, {"code": 14, "message": "etcdserver: no leader"})
    assert server.calls == []


def test_a_json_call_never_uses_the_client_certificates_name() -> None:
    server = FakeJsonServer()
    server.connection.peer_common_name = "root"

    server.post("/v3/kv/range", "{}")

    assert server.calls[0][0].connection.certificate_name == ""


def test_an_unregistered_method_is_unimplemented() -> None:
    answer = FakeJsonServer().post("/v3/kv/put", "{}")

    text = "unknown method Put for service etcdserverpb.KV"
    assert split(answer) == (501, {"code": 12, "message": text})


def test_a_timeout_ends_the_call_and_a_response_cancels_the_timer() -> None:
    server = FakeJsonServer()
    server.post("/v3/kv/range", "{}", "Grpc-Timeout: 1S")
    server.timers[0].due()
    late = split(server.connection.data_to_send())
    server.post("/v3/kv/range", "{}", "Grpc-Timeout: 1S")
    server.calls[1][0].reply(b"")

    assert late == (504, {"code": 4, "message": "context deadline exceeded"})
    assert server.calls[0][0].cancelled
    assert server.timers[1].cancelled


def test_a_request_whose_timeout_is_already_over_is_not_run() -> None:
    server = FakeJsonServer()

    answer = server.post("/v3/kv/range", "{}", "Grpc-Timeout: 1n")

    assert split(answer) == (504, {"code": 4, "message": "context deadline exceeded"})
    assert not server.calls


def test_a_disconnect_cancels_the_call() -> None:
    server = FakeJsonServer()
    closed: list[bool] = []
    server.post("/v3/kv/range", "{}")
    call = server.calls[0][0]
    call.on_close = lambda: closed.append(True)

    server.connection.lost()

    assert (call.cancelled, closed) == (True, [True])


def test_a_body_over_the_limit_is_refused_before_it_is_read() -> None:
    server = FakeJsonServer()
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n"

    server.connection.receive(head)

    assert server.connection.data_to_send().startswith(b"HTTP/1.1 413 ")
    assert server.connection.closed


def test_a_message_over_the_limit_is_refused_as_by_etcd() -> None:
    server = FakeJsonServer()
    limit = Limits().message_bytes_max

    answer = server.post("/v3/kv/range", '{"key":"' + "A" * (limit * 4 // 3 + 4) + '"}')

    status, result = split(answer)
    assert (status, result["code"]) == (429, 8)
    assert result["message"].startswith("grpc: received message larger than max (")


@pytest.mark.parametrize(
    ("path", "body"),
    [("kv/txn", '{"compare":[' + '{"key":""},' * 100_000 + "{}]}"), ("watch", "{}" * 100_000)],
)
def test_a_body_with_too_many_values_is_rejected(path: str, body: str) -> None:
    server = FakeJsonServer()

    answer = server.post(f"/v3/{path}", body)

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
        ("[" * 10_000 + "}", "invalid character '}' looking for beginning of value"),
        ('{"x":' + "[" * 10_001, "invalid character '[' exceeded max depth"),
        ('{"prev_kv":true,"key":null,"key":""}', 'proto: duplicate field "key"'),
        ('{"sort_order":1,"sortOrder":1}', 'proto: duplicate field "sortOrder"'),
    ],
)
def test_parse_errors_have_gos_wording(body: str | bytes, text: str) -> None:
    answer = FakeJsonServer().post("/v3/kv/range", body)

    assert split(answer) == (400, {"code": 3, "message": text})


def test_a_duplicate_among_many_fields_is_found_quickly() -> None:
    server = FakeJsonServer()
    names = [*range(10_000), "key", "key"]
    began = process_time()

    answer = server.post("/v3/kv/range", "{" + ",".join(f'"{name}":""' for name in names) + "}")

    assert split(answer)[1]["message"] == 'proto: duplicate field "key"'
    assert process_time() - began < 1.0


def test_an_error_after_a_long_value_is_located_with_little_memory() -> None:
    text = '{"value":"' + "a" * 4_000_000 + '" 1}'
    with pytest.raises(json.JSONDecodeError) as caught:
        json.loads(text)
    tracemalloc.start()
    try:
        message_text = reason(caught.value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert message_text == "invalid character '1' after object key:value pair"
    assert peak < 4 * len(text)


def test_a_request_waits_until_the_member_is_ready() -> None:
    server = FakeJsonServer()
    held = [True]
    gateway_routes = JsonRoutes(
        SimpleNamespace(call_soon=None, call_later=None),
        {},
        lambda *_: None,
        lambda *_: None,
        1,
        1,
        lambda: held[0],
        has_users=bool,
        end_lag=lambda done: False,
        key_browser_cert_auth=False,
    )
    routes = HttpRoutes()
    gateway_routes.add_to(routes)
    server.connection = make_http1(routes, Limits(), Clock())

    early = server.post("/v3/kv/nothing", "{}")
    held[0] = False
    gateway_routes.release()

    assert early == b""
    assert split(server.connection.data_to_send())[0] == 404


@pytest.mark.parametrize(
    ("name", "users", "status"), [("alice", True, 400), ("alice", False, 404), ("", True, 404)]
)
def test_a_common_name_is_rejected_while_auth_is_enabled(
    name: str, users: bool, status: int
) -> None:
    server = FakeJsonServer()
    loop = SimpleNamespace(call_soon=None, call_later=None)
    nothing = [lambda *_: None] * 2
    gateway_routes = JsonRoutes(
        loop,
        {},
        *nothing,
        1,
        1,
        lambda: False,
        lambda: users,
        end_lag=lambda done: False,
        key_browser_cert_auth=False,
    )
    routes = HttpRoutes()
    gateway_routes.add_to(routes)
    server.connection = make_http1(routes, Limits(), Clock(), peer_common_name=name)

    answer = server.post("/v3/kv/nothing", "{}")

    assert answer.startswith(f"HTTP/1.1 {status} ".encode())
    assert (b"CommonName of client sending" in answer) is (status == 400)


@pytest.mark.thorough
def test_a_large_response_is_written_with_backpressure() -> None:
    server = FakeJsonServer()
    server.post("/v3/kv/range", "{}")
    answer = pb.RangeResponse(count=2**40, more=True)
    answer.header.revision = 7
    for number in range(20_000):
        answer.kvs.add(key=b"%d" % number, value=b"x" * 100, version=number)

    server.calls[0][0].reply(answer.SerializeToString())
    data, most, iterations = b"", 0, 0
    while server.later:
        server.run_deferred()
        iterations += 1
        if iterations % 5 == 0 or not server.later:  # the client reads now and then
            most = max(most, server.connection.queued)
            data += server.connection.data_to_send()
    data += server.connection.data_to_send()

    result = json.loads(unchunked(data.partition(b"\r\n\r\n")[2]))
    assert response(result) == answer
    assert iterations > 5
    assert most < 2 * Limits().stream_queue_bytes


def test_a_stream_passes_on_its_requests_and_sends_one_line_per_message() -> None:
    server = FakeJsonServer()
    body = '{"create_request":{"key":"YQ=="}}\n{"progress_request":{}}'
    server.post("/v3/watch", body)
    stream = server.streams[0]
    one = pb.WatchResponse(watch_id=1).SerializeToString()
    two = pb.WatchResponse(watch_id=2, created=True).SerializeToString()

    stream.call.send(one)
    framed = b"".join(PREFIX.pack(0, len(message)) + message for message in (one, two))
    stream.call.send_framed(framed, 2)
    stream.call.finish(Code.UNAVAILABLE, "bye")

    result = unchunked(server.connection.data_to_send().partition(b"\r\n\r\n")[2])
    assert [json.loads(line) for line in result.splitlines()] == [
        {"result": {"watch_id": "1"}},
        {"result": {"watch_id": "1"}},
        {"result": {"watch_id": "2", "created": True}},
        {"error": {"code": 14, "message": "bye"}},
    ]
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
    progress = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
    assert stream.received == [create, progress, "half-closed"]


def test_a_stream_ends_with_its_client_and_with_the_server() -> None:
    gone, drained = FakeJsonServer(), FakeJsonServer()
    for server in (gone, drained):
        server.post("/v3/watch", '{"create_request":{"key":"YQ=="}}')

    gone.connection.lost()
    drained.connection.drain()

    assert [server.streams[0].received[-1] for server in (gone, drained)] == ["cancelled"] * 2
    error = {"error": {"code": 14, "message": "etcdserver: server stopped"}}
    answer = drained.connection.data_to_send()
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert json.loads(unchunked(answer.partition(b"\r\n\r\n")[2])) == error


def test_a_stream_that_fails_at_once_has_the_status_of_its_error() -> None:
    server = FakeJsonServer(refused=NO_LEADER)

    answer = server.post("/v3/watch", "{}")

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


@pytest.mark.parametrize("fragment", [b"", b"\x38\x01"])
def test_events_are_encoded_once_for_all_watchers(fragment: bytes, monkeypatch) -> None:
    server, encoded = FakeJsonServer(), []
    server.post("/v3/watch", "{}")
    monkeypatch.setattr(json_call, "to_json", lambda one: encoded.append(one) or to_json(one))
    header = pb.WatchResponse(header={"revision": 0x5A}).SerializeToString()
    events = pb.WatchResponse(events=[{"kv": {"key": b"k"}}, {"type": 1}]).SerializeToString()

    for watch_id in (0, 1, 0x5A, 300, (1 << 64) - 5):
        message = header + b"\x10" + varint(watch_id) + fragment + events
        server.streams[0].call.send(message)
        plain = to_json(pb.WatchResponse.FromString(message))
        assert b'{"result":%b}\n' % plain in server.connection.data_to_send()
    server.run_deferred()

    assert sum(bool(one.events) for one in encoded) == 1
    assert not json_call._EVENT_TEXTS
