"""Records how gRPC calls end. JSON and WebSocket requests are gRPC calls too, and so are included.

A call is recorded once, however it ends. A client that disconnects after sending a write therefore
still gets a line, with the result `unknown`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from trouped.actors.gateway.audit.lines import Entry, Result, Span
from trouped.actors.gateway.audit.log import AuditLog
from trouped.actors.gateway.audit.operations import OPERATIONS, Operation
from trouped.actors.gateway.audit.put_fast_path import PutFastPath
from trouped.actors.gateway.dispatcher import DROPPED, UNREAD
from trouped.api.auth.authenticator import Authenticator, Identity
from trouped.api.json.call import JsonCall
from trouped.etcdpb.rpc_pb2 import CompactionResponse
from trouped.kv import errors
from trouped.kv.errors import Code
from trouped.net.containment import contain
from trouped.net.grpc.call import Call, Method, Payload

# Errors are told apart by their texts, because Lock and Election give them all the code UNKNOWN.
DENIALS: Final = frozenset(
    status.text
    for status in (
        errors.USER_EMPTY,
        errors.PERMISSION_DENIED,
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.AUTH_FAILED,
        errors.NO_PASSWORD_USER,
        errors.MIGRATION_NEEDS_TOKEN,
    )
)
UNCERTAIN_TEXTS: Final = frozenset((UNREAD, DROPPED)) | {
    each.text for each in (*errors.TIMEOUTS, errors.STOPPED, errors.RESPONSE_TOO_LARGE)
}
UNCERTAIN_CODES: Final = (Code.CANCELED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.INTERNAL)
PUT: Final = b"/etcdserverpb.KV/Put"


class CallAudit:
    """Observes the calls of one gateway."""

    def __init__(self, log: AuditLog, guard: Authenticator, *, by_certificate: bool) -> None:
        """With `by_certificate`, a certificate's Common Name is a user name."""
        self._log = log
        self._guard = guard
        self._by_certificate = by_certificate

    def observe(self, router: Mapping[bytes, Method]) -> None:
        """Start to record the calls of all methods in a routing table."""
        for path, method in router.items():
            name = path.rpartition(b"/")[2].decode()
            operation = OPERATIONS.get(name)
            method.on_finish = partial(self._finished, name, operation)
            if operation is None:
                continue
            assert method.message is not None
            method.message = partial(_keep_request, method.message)
            if operation.only_reads is True:
                method.on_reply = _forget_request
            else:
                method.on_reply = partial(self._replied, name, operation)
        general = partial(self._replied, "Put", OPERATIONS["Put"])
        router[PUT].on_reply = PutFastPath(self._log, self._user, general).replied

    def watch_denied(self, call: Call, span: Span, status: errors.Status) -> None:
        """Record that a watcher was refused or cancelled. Its stream stays open."""
        entry = self._entry(call, "Watch", Result.DENIED, status.text)
        entry.spans = (span,)
        self._log.record(entry)

    def _replied(self, name: str, operation: Operation, call: Call, response: Payload) -> None:
        data = response if isinstance(response, bytes) else b"".join(response)
        self._record(self._entry(call, name, Result.OK), operation, call, data)

    def _finished(
        self, name: str, operation: Operation | None, call: Call, code: int, text: str
    ) -> None:
        entry = self._entry(call, name, Result.OK if code == Code.OK else Result.FAILED, text)
        if code == Code.CANCELED and not text:
            entry.error = "the client has canceled the call or disconnected"
        if text in DENIALS or (text == errors.USER_NOT_FOUND.text and self._is_stranger(entry)):
            entry.result = Result.DENIED
        elif call.request_bytes is not None and (
            code in UNCERTAIN_CODES or text in UNCERTAIN_TEXTS
        ):
            entry.result = Result.UNKNOWN
        self._record(entry, operation, call, None)

    def _is_stranger(self, entry: Entry) -> bool:
        """Return whether the caller itself is not a user, as with an unknown certificate."""
        return self._guard.on and entry.user not in self._guard.state.users

    def _record(
        self, entry: Entry, operation: Operation | None, call: Call, response: bytes | None
    ) -> None:
        data, call.request_bytes = call.request_bytes, None
        try:
            is_write = operation is not None and _describe(entry, operation, data, response)
            is_failed_login = entry.operation == "Authenticate" and entry.result is not Result.OK
            if is_failed_login and entry.user not in self._guard.state.users:
                entry.user = ""  # it may be a password or a token in the wrong field
            if is_write or entry.result is Result.DENIED:
                self._log.record(entry)
        except Exception as error:  # noqa: BLE001  # the caller may be ending many calls at once
            contain(error)

    def _entry(self, call: Call, name: str, result: Result, error: str = "") -> Entry:
        api = "json" if isinstance(call, JsonCall) else "grpc"
        return Entry(self._user(call), call.peer, api, name, result, error)

    def _user(self, call: Call) -> str:
        identity: Identity | None = call.identity  # type: ignore[assignment]
        if identity is not None:
            return identity.caller[0]
        return call.certificate_name if self._by_certificate else ""


def _describe(
    entry: Entry, operation: Operation, data: bytes | None, response: bytes | None
) -> bool:
    """Complete an entry from its request and response, and return whether the request writes."""
    only_reads = operation.only_reads
    if data is None:  # the call ended before its request had arrived
        return only_reads is not True
    try:
        request = operation.request_type.FromString(data)
    except DecodeError:
        entry.result = Result.DENIED if entry.result is Result.DENIED else Result.FAILED
        return only_reads is not True
    is_write = not (only_reads(request) if callable(only_reads) else only_reads)
    if is_write or entry.result is Result.DENIED:
        operation.describe(entry, request, response)
        entry.revision = _revision(response or b"")
    return is_write


def _revision(response: bytes) -> int:
    """Return the revision in a response's header, without parsing a body that may be large."""
    if not response.startswith(b"\x0a"):  # field 1, which comes first
        return 0
    return CompactionResponse.FromString(response[: 2 + response[1]]).header.revision


def _keep_request(handler: Callable[[Call, bytes], None], call: Call, data: bytes) -> None:
    call.request_bytes = data
    handler(call, data)


def _forget_request(call: Call, response: Payload) -> None:
    call.request_bytes = None  # the call itself lives until the client has read the response
