"""A gRPC call that came as JSON over HTTP: its handler sees no difference.

A long answer is written in slices, none before the client has read the one before, so that neither
memory nor the event loop pays for it.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Any, Final, cast

from google.protobuf.message import Message

from trouped.api.json.codec import dumped, pieces, to_json
from trouped.etcdpb.pool import parse_trusted
from trouped.kv.errors import STOPPED, Code
from trouped.net.containment import INTERNAL_ERROR, contain, guarded
from trouped.net.grpc.call import PREFIX, Call, Method, Payload
from trouped.net.http.http1 import Request, Response

HTTP_STATUSES: Final = {
    Code.OK: 200,
    Code.CANCELED: 499,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
"""Of any other code: 500."""
JSON: Final = "application/json"
FROM_GRPC: Final = (("Grpc-Metadata-Content-Type", "application/grpc"),)
SLICE_SECONDS: Final = 0.001
AT_ONCE_BYTES: Final = 16 * 1024
Soon = Callable[[Callable[[], None]], object]


class _Slices:
    """Writes a long answer as its client reads it, a millisecond's work at a time."""

    def __init__(self, request: Request, message: Message, soon: Soon) -> None:
        self._request = request
        self._pieces = pieces(message)
        self._soon = soon
        request.begin(Response(200, content_type=JSON, headers=FROM_GRPC))
        self._go_on()

    def _go_on(self) -> None:
        request = self._request
        request.on_room = None
        if request.closed:  # its client has gone
            return
        if not request.writable:
            request.on_room = self._go_on
            return
        until = monotonic() + SLICE_SECONDS
        written: list[str] = []
        for piece in self._pieces:
            written.append(piece)
            if monotonic() >= until:
                self._soon(guarded(request, self._go_on))
                request.write("".join(written).encode())
                return
        request.write("".join(written).encode())
        request.end()


class JsonCall(Call):
    """A call that came as JSON: its handler sees no difference."""

    __slots__ = ("_answer_type", "_soon", "request", "timer")

    def __init__(
        self, request: Request, path: bytes, method: Method, answer_type: type[Message], soon: Soon
    ) -> None:
        connection = cast(Any, request.connection)  # has a peer, and is one client's
        super().__init__(connection, 0, method, path, None)
        self.half_closed = True
        self.request = request
        self.timer: Any = None
        self._answer_type = answer_type
        self._soon = soon
        request.on_close = lambda: self.abandon(Code.CANCELED)

    @property
    def unread_bytes(self) -> int:
        """What waits to be sent to the client."""
        return self.request.connection.queued

    @property
    def writable(self) -> bool:
        """Whether the client has read enough; False asks for on_drain."""
        if self.closed:
            return False
        if self.request.writable:
            return True
        self.request.on_room = self._tell_room
        return False

    def _tell_room(self) -> None:
        self.request.on_room = None
        if not self.closed:
            self.resume()

    def abort(self) -> None:
        """End the call after an unexpected exception, even if its response was begun."""
        if self.closed:
            self.request.abort()
        else:
            self.cut_off(INTERNAL_ERROR)

    def take_room(self, size: int) -> bool:
        """Answers of one connection are made one by one, and written as they are read."""
        return not self.closed

    def reply(self, message: Payload) -> None:
        """Answer a unary call with its message."""
        if self.closed:
            return
        self.method.sent += 1
        self._close(0)
        data = message if isinstance(message, bytes) else b"".join(message)
        answer = parse_trusted(self._answer_type, data)
        if len(data) <= AT_ONCE_BYTES:
            self.request.reply(Response(200, to_json(answer).encode(), JSON, headers=FROM_GRPC))
        else:
            _Slices(self.request, answer, self._soon)

    def finish(self, code: int = 0, text: str = "") -> None:
        """End the call with a code and a text."""
        if not self.closed:
            self._close(code)
            self.request.reply(failure(code, text))

    def _close(self, code: int) -> None:
        self.closed = True
        self.method.handled[code] += 1
        request = self.request
        request.on_close = request.on_room = request.on_drain = None
        if self.timer is not None:
            self.timer.cancel()
        self._soon(self.forget)  # once whoever ends the call has told its handler


class StreamCall(JsonCall):
    """A call whose answers are lines: `{"result":…}` each, `{"error":…}` if it fails."""

    __slots__ = ()

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.request.on_drain = lambda: self.cut_off(STOPPED)

    def send_headers(self) -> None:
        """Begin with the first message, as etcd does."""

    def send(self, message: Payload) -> None:
        """Send one message."""
        if self.closed:
            return
        self.method.sent += 1
        data = message if isinstance(message, bytes) else b"".join(message)
        try:
            line = f'{{"result":{to_json(self._answer_type.FromString(data))}}}\n'.encode()
            if self.request.begun:
                self.request.write(line)
            else:
                self.request.begin(Response(200, line, JSON, headers=FROM_GRPC))
        except Exception as error:  # noqa: BLE001
            # The sender may be looping over many streams: its handler hears of it afterwards.
            contain(error)
            self._soon(self._tell)
            self.fail(INTERNAL_ERROR)

    def send_framed(self, data: bytes, messages: int) -> None:
        """Send several messages, each with its prefix."""
        at = 0
        for _ in range(messages):
            _, size = PREFIX.unpack_from(data, at)
            at += PREFIX.size + size
            self.send(data[at - size : at])

    def finish(self, code: int = 0, text: str = "") -> None:
        """End the stream; messages sent before still arrive."""
        if self.closed:
            return
        self._close(code)
        request = self.request
        if not request.begun:
            request.begin(stream_failure(code, text) if code else Response(content_type=""))
        elif code:
            request.write(stream_failure(code, text).body)
        request.end()


def _status(code: int, text: str) -> dict[str, Any]:
    return {"code": int(code), "message": text} if text else {"code": int(code)}


def failure(code: int, text: str) -> Response:
    """Return the answer that tells a unary call's error."""
    headers = (("Www-Authenticate", text),) if code == Code.UNAUTHENTICATED else ()
    body = dumped(_status(code, text)).encode()
    return Response(HTTP_STATUSES.get(Code(code), 500), body, JSON, headers=headers)


def stream_failure(code: int, text: str) -> Response:
    """Return the answer that tells the error of a stream without messages."""
    body = dumped({"error": _status(code, text)}).encode() + b"\n"
    return Response(HTTP_STATUSES.get(Code(code), 500), body, JSON)
