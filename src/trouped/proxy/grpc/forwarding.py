"""Forwards the gRPC proxy's client calls to a member, as opaque bytes.

The client's deadline, credentials and cancellation are propagated. Messages are parsed only with
--namespace, which requires the proxy to add a prefix to the keys in them.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Final, cast

from google.protobuf.message import DecodeError

from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, Code
from trouped.net.client.upstream import Upstream
from trouped.net.containment import fail_request
from trouped.net.grpc.client import ClientCall, GrpcClientConnection, Header
from trouped.net.grpc.connection import Call
from trouped.net.grpc.frames import MALFORMED_REQUEST
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Rpc
from trouped.net.memory.account import FEW_REQUESTS_BYTES
from trouped.proxy.grpc.flow_control import Readers
from trouped.proxy.grpc.namespace import Change, Namespace

CREDENTIALS: Final = (b"token", b"authorization")
MALFORMED_RESPONSE: Final = "grpc: failed to unmarshal the received message"
RETRY_SECONDS: Final = (0.01, 0.03, 0.1, 0.3, 1.0, 1.0, 1.0)
"""The pauses before a modest client's request is sent again. They fit in etcdctl's timeout."""


def credentials(fields: Mapping[bytes, bytes]) -> tuple[Header, ...]:
    """Return the headers that carry a call's credentials."""
    return tuple((name, fields[name]) for name in CREDENTIALS if name in fields)


def headers_of(call: Call) -> tuple[Header, ...]:
    """Return the headers to forward with a call: its credentials and its remaining timeout."""
    headers = cast("tuple[Header, ...]", call.identity or ())
    if call.deadline is None:
        return headers
    left = max(1, round((call.deadline - time.monotonic()) * 1000))
    return (*headers, (b"grpc-timeout", b"%dm" % min(left, 99_999_999)))


class Forwarder:
    """Creates the handlers that forward an RPC whose requests are not a stream."""

    def __init__(
        self, upstream: Upstream, request_bytes_max: int, namespace: Namespace | None
    ) -> None:
        self.upstream = upstream
        self._namespace = namespace
        self._request_bytes_max = request_bytes_max
        self._reading = Readers()

    def handler(self, rpc: Rpc) -> Handler:
        """Return the handler of an RPC."""
        before, after = self._namespace.changes(rpc) if self._namespace else (None, None)
        is_stream = rpc.signature.streams_responses
        reads = rpc.service == "KV" and rpc.reads and not is_stream  # the response may be large

        def forward(call: Call, message: bytes) -> None:
            if before is not None:
                try:
                    message = before(message)
                except DecodeError:
                    call.finish(Code.INTERNAL, MALFORMED_REQUEST)
                    return
            if len(message) > self._request_bytes_max:
                limit = self._request_bytes_max
                text = f"trying to send message larger than max ({len(message)} vs. {limit})"
                call.finish(Code.RESOURCE_EXHAUSTED, text)
                return
            forwarded = Forwarded(self.upstream, call, message, after, is_stream=is_stream)
            if reads:
                self._reading.begin(call, forwarded)
            else:
                forwarded.start()

        return forward


class Forwarded:
    """One forwarded call: sends the request to a member, and relays the responses to the client."""

    __slots__ = (
        "_after",
        "_call",
        "_is_stream",
        "_member_call",
        "_message",
        "_retries",
        "_upstream",
        "over",
    )

    def __init__(
        self,
        upstream: Upstream,
        call: Call,
        message: bytes,
        after: Change | None,
        *,
        is_stream: bool,
    ) -> None:
        self._upstream = upstream
        self._call = call
        self._message = message
        self._after = after
        self._is_stream = is_stream
        self._member_call: ClientCall | None = None
        self._retries = 0
        self.over: Callable[[], None] | None = None  # called once, however the call ends

    def start(self) -> None:
        """Forward the call as soon as there is a connection to a member."""
        self._upstream.connected(self._begin)

    def _begin(self, connection: GrpcClientConnection | None) -> None:
        call = self._call
        if call.closed:
            self._notify_ended()
            return
        if connection is None:
            self.on_end(Code.UNAVAILABLE, self._upstream.error)
            return
        call.on_close = self._cancel
        try:
            self._member_call = connection.call(call.path, self, headers_of(call))
            self._member_call.send(self._message, last=True)
        except Exception as error:  # noqa: BLE001 - this may run for another client's request
            fail_request(call, error)
        if self._is_stream or call.charge.share.requests > FEW_REQUESTS_BYTES:
            self._message, self._retries = b"", len(RETRY_SECONDS)

    def on_message(self, message: bytes) -> None:
        """Relay a response to the client, and pause the member's stream if the client is slow."""
        if self._after is not None:
            try:
                message = self._after(message)
            except DecodeError as error:
                self._call.finish(Code.INTERNAL, f"{MALFORMED_RESPONSE}: {error}")
                self._cancel()
                return
        call = self._call
        if not self._is_stream:
            call.reply(message)
            return
        call.send(message)
        if self._member_call is not None and not call.has_room(len(message)):
            self._member_call.reading = False
            call.on_drain = self._resume_reading

    def _cancel(self) -> None:
        """Cancel the call to the member, because the client's call has ended."""
        if self._member_call is not None:
            self._member_call.cancel()
        self._notify_ended()

    def _notify_ended(self) -> None:
        over, self.over = self.over, None
        if over is not None:
            over()

    def _resume_reading(self) -> None:
        if self._member_call is not None:
            self._member_call.reading = True

    def on_end(self, code: int, text: str) -> None:
        """End the client's call with the member's status, unless it is tried again."""
        if text == REQUEST_TOO_MANY_REQUESTS.text and self._retry():
            return
        self._call.finish(code, text)
        self._notify_ended()

    def _retry(self) -> bool:
        """Send a refused request again soon. Return False if it has no attempts or time left.

        A member spares the connections that hold few requests, but all of the proxy's clients share
        one. So the proxy spares them itself. A refused request has not been applied.
        """
        if self._retries == len(RETRY_SECONDS):
            return False
        pause, deadline = RETRY_SECONDS[self._retries], self._call.deadline
        if deadline is not None and deadline <= time.monotonic() + pause:
            return False
        self._retries += 1
        asyncio.get_running_loop().call_later(pause, self.start)
        return True
