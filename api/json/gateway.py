"""The JSON gateway: serves JSON posted to /v3/… with the same handlers as gRPC calls.

Only the encoding of requests and responses differs from gRPC. The module is imported on the first
such request, so a member that has only gRPC clients never loads it.

Rules:
1. As in etcd, only the first JSON value in a unary call's body is read. The rest is ignored.
2. The body of a streaming call is read completely before the call starts, because in HTTP/1.1 the
   response follows the request. Over WebSocket (websocket.py), requests and responses interleave.
3. A body with more values than any txn may contain is rejected without being parsed, because
   parsing it would stall all other clients.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final

from google.protobuf.message import Message

from trouped.api.json.call import JsonCall, Soon, StreamCall, failure, stream_failure
from trouped.api.json.codec import MalformedError, to_message, values_in
from trouped.base.records import frozen
from trouped.etcdpb import election_pb2, lock_pb2, rpc_pb2
from trouped.kv.errors import STOPPED, TOO_MANY_OPS, Code
from trouped.net.containment import fail_request
from trouped.net.grpc.call import Call, Method
from trouped.net.grpc.connection import Identify, Intercept, unknown_method
from trouped.net.grpc.frames import parse_timeout
from trouped.net.http.messages import Request

PATHS: Final = {
    "kv/range": "KV/Range",
    "kv/put": "KV/Put",
    "kv/deleterange": "KV/DeleteRange",
    "kv/txn": "KV/Txn",
    "kv/compaction": "KV/Compact",
    "watch": "Watch/Watch",
    "lease/grant": "Lease/LeaseGrant",
    "lease/revoke": "Lease/LeaseRevoke",
    "kv/lease/revoke": "Lease/LeaseRevoke",
    "lease/keepalive": "Lease/LeaseKeepAlive",
    "lease/timetolive": "Lease/LeaseTimeToLive",
    "kv/lease/timetolive": "Lease/LeaseTimeToLive",
    "lease/leases": "Lease/LeaseLeases",
    "kv/lease/leases": "Lease/LeaseLeases",
    "cluster/member/add": "Cluster/MemberAdd",
    "cluster/member/remove": "Cluster/MemberRemove",
    "cluster/member/update": "Cluster/MemberUpdate",
    "cluster/member/list": "Cluster/MemberList",
    "cluster/member/promote": "Cluster/MemberPromote",
    "maintenance/alarm": "Maintenance/Alarm",
    "maintenance/status": "Maintenance/Status",
    "maintenance/defragment": "Maintenance/Defragment",
    "maintenance/hash": "Maintenance/Hash",
    "maintenance/hashkv": "Maintenance/HashKV",
    "maintenance/snapshot": "Maintenance/Snapshot",
    "maintenance/transfer-leadership": "Maintenance/MoveLeader",
    "maintenance/downgrade": "Maintenance/Downgrade",
    "auth/enable": "Auth/AuthEnable",
    "auth/disable": "Auth/AuthDisable",
    "auth/status": "Auth/AuthStatus",
    "auth/authenticate": "Auth/Authenticate",
    "auth/user/add": "Auth/UserAdd",
    "auth/user/get": "Auth/UserGet",
    "auth/user/list": "Auth/UserList",
    "auth/user/delete": "Auth/UserDelete",
    "auth/user/changepw": "Auth/UserChangePassword",
    "auth/user/grant": "Auth/UserGrantRole",
    "auth/user/revoke": "Auth/UserRevokeRole",
    "auth/role/add": "Auth/RoleAdd",
    "auth/role/get": "Auth/RoleGet",
    "auth/role/list": "Auth/RoleList",
    "auth/role/delete": "Auth/RoleDelete",
    "auth/role/grant": "Auth/RoleGrantPermission",
    "auth/role/revoke": "Auth/RoleRevokePermission",
    "lock/lock": "Lock/Lock",
    "lock/unlock": "Lock/Unlock",
    "election/campaign": "Election/Campaign",
    "election/proclaim": "Election/Proclaim",
    "election/leader": "Election/Leader",
    "election/observe": "Election/Observe",
    "election/resign": "Election/Resign",
}
"""Maps the path after /v3/ to a gRPC service and method."""
_SERVICES: Final = {
    name: (service, module)
    for module in (rpc_pb2, lock_pb2, election_pb2)
    for name, service in module.DESCRIPTOR.services_by_name.items()
}
"""Maps a service name to its descriptor and the module that defines its messages."""
_METADATA: Final = "grpc-metadata-"
PARTS_MAX: Final = 10_000
PARTS_PER_OP: Final = 16
"""PARTS_MAX and PARTS_PER_OP limit the number of JSON values in a request body.

The limit is PARTS_MAX + PARTS_PER_OP * --max-txn-ops. The number of values is estimated without
parsing, by counting commas and opening braces ("parts"). Braces are counted because consecutive
top-level objects need no comma between them.
"""
NOT_FOUND: Final = failure(Code.NOT_FOUND, "Not Found")
Later = Callable[[float, Callable[[], None]], Any]


@frozen
class _Target:
    """The gRPC method that an HTTP path maps to, with its request and response types.

    `has_many` means that the client streams requests. `is_stream` means that the server streams
    responses.
    """

    path: bytes
    message_type: type[Message]
    answer_type: type[Message]
    has_many: bool
    is_stream: bool

    @classmethod
    @cache
    def of(cls, name: str) -> _Target:
        """Return the target for a "Service/Method" name from PATHS."""
        service, _, method = name.partition("/")
        service_type, module = _SERVICES[service]
        found = service_type.methods_by_name[method]
        return cls(
            f"/{service_type.full_name}/{method}".encode(),
            getattr(module, found.input_type.name),
            getattr(module, found.output_type.name),
            found.client_streaming,
            found.server_streaming,
        )


class JsonGateway:
    """Turns HTTP requests to /v3/ into gRPC calls."""

    def __init__(
        self,
        router: Mapping[bytes, Method],
        intercept: Intercept | None,
        identify: Identify | None = None,
        *,
        message_bytes_max: int,
        max_txn_ops: int,
        soon: Soon,
        later: Later,
    ) -> None:
        self._router = router
        self._intercept = intercept
        self._identify = identify
        self._message_bytes_max = message_bytes_max
        self._parts_max = PARTS_MAX + PARTS_PER_OP * max_txn_ops
        self._soon = soon
        self._later = later

    def handle(self, request: Request) -> None:
        """Serve a request whose path starts with /v3/ or the legacy prefix /v3beta/."""
        name = PATHS.get(request.path[1:].partition("/")[2])
        target = _Target.of(name) if name is not None else None
        if request.offers_websocket:
            self._serve_websocket(request, target)
        elif target is None:
            request.reply(NOT_FOUND)
        elif request.method != "POST":
            request.reply(failure(Code.UNIMPLEMENTED, "Method Not Allowed"))
        else:
            self._call(request, target)

    def _serve_websocket(self, request: Request, target: _Target | None) -> None:
        from trouped.api.json.websocket import accept

        if target is None:
            if accept(request, lambda message: None):
                request.reply(NOT_FOUND)
            return
        if not target.has_many:

            def receive(message: bytes) -> None:
                if message.strip() and request.on_close is None:  # the call has not started yet
                    request.body = message
                    self._call(request, target)

            # Set `on_drain` before `accept`, which may already start the call. The call then
            # replaces this callback with its own.
            request.on_drain = lambda: request.reply(failure(STOPPED.code, STOPPED.text))
            accept(request, receive)
            return
        stream = _WebSocketStream(self, request, target)
        if accept(request, stream.receive):
            stream.open()

    def _call(self, request: Request, target: _Target) -> None:
        timeout = request.headers.get("grpc-timeout")
        seconds = parse_timeout(timeout.encode("latin-1")) if timeout else 0.0
        if seconds is None:
            request.reply(failure(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {timeout}"))
            return
        try:
            messages = self.messages_in(request.body, target)
        except MalformedError as error:
            request.reply(failure(Code.INVALID_ARGUMENT, str(error)))
            return
        request.body = b""
        call = self.begin(request, target)
        if call is None or self.is_too_long(call, messages):
            return
        if seconds:
            call.timer = self._later(seconds, lambda: call.abandon(Code.DEADLINE_EXCEEDED))
        try:
            _dispatch(call, call.method, messages)
        except Exception as error:  # noqa: BLE001
            fail_request(call, error)

    def messages_in(self, body: bytes, target: _Target) -> list[bytes]:
        """Return the serialised request messages in a JSON body. Raises MalformedError."""
        if body.count(b",") + body.count(b"{") > self._parts_max:
            raise MalformedError(TOO_MANY_OPS.text)
        messages: list[bytes] = []
        for value in values_in(body):
            messages.append(to_message(value, target.message_type).SerializeToString())
            if not target.has_many:
                break
        return messages if messages or target.has_many else [b""]

    def begin(self, request: Request, target: _Target) -> JsonCall | None:
        """Create the gRPC call for an HTTP request, or send an error and return None.

        A request is rejected for the same reasons as over gRPC. The interceptor and the
        authenticator see the same metadata that etcd's JSON gateway forwards.
        """
        method = self._router.get(target.path)
        if method is None:
            error_response = stream_failure if target.is_stream else failure
            request.reply(
                error_response(Code.UNIMPLEMENTED, unknown_method(self._router, target.path))
            )
            return None
        kind = StreamCall if target.is_stream else JsonCall
        call = kind(request, target.path, method, target.answer_type, self._soon)
        method.started += 1
        fields = {
            name.removeprefix(_METADATA).encode("latin-1"): value.encode("latin-1")
            for name, value in request.headers.items()
            if name.startswith(_METADATA) or name == "authorization"
        }
        if self._identify is not None:
            call.identity = self._identify(fields)
        status = self._intercept(call.path, fields) if self._intercept is not None else None
        if status is not None:
            call.fail(status)
        return None if call.closed else call

    def is_too_long(self, call: Call, messages: list[bytes]) -> bool:
        """Fail the call if a message exceeds the size limit; return whether the call is closed."""
        limit, longest = self._message_bytes_max, max(map(len, messages), default=0)
        if longest > limit:
            text = f"grpc: received message larger than max ({longest} vs. {limit})"
            call.refuse(Code.RESOURCE_EXHAUSTED, text)
        return call.closed


class _WebSocketStream:
    """A client-streaming call over WebSocket. Each request is executed as soon as it arrives."""

    def __init__(self, gateway: JsonGateway, request: Request, target: _Target) -> None:
        self._gateway = gateway
        self._request = request
        self._target = target
        self._call: JsonCall | None = None

    def open(self) -> None:
        """Start the call, unless it has already started."""
        if self._call is None and not self._request.closed:
            call = self._call = self._gateway.begin(self._request, self._target)
            if call is not None:
                assert call.method.opened is not None
                try:
                    call.handler = call.method.opened(call)
                except Exception as error:  # noqa: BLE001
                    fail_request(call, error)

    def receive(self, message: bytes) -> None:
        """Handle the requests in one WebSocket message."""
        self.open()
        call = self._call
        if call is None or call.closed:
            return
        assert call.handler is not None
        try:
            messages = self._gateway.messages_in(message, self._target)
            if not self._gateway.is_too_long(call, messages):
                _feed(call, messages)
        except MalformedError as error:
            call.refuse(Code.INVALID_ARGUMENT, str(error))
        except Exception as error:  # noqa: BLE001
            fail_request(call, error)


def _dispatch(call: Call, method: Method, messages: list[bytes]) -> None:
    """Pass a call's request messages to its handler. Raises EtcdError."""
    if method.message is not None:
        method.received += 1
        method.message(call, messages[0])
        return
    assert method.opened is not None
    handler = call.handler = method.opened(call)
    _feed(call, messages)
    if not call.closed:
        handler.on_half_close()


def _feed(call: Call, messages: list[bytes]) -> None:
    assert call.handler is not None
    for message in messages:
        if not call.closed:
            call.method.received += 1
            call.handler.on_message(message)
