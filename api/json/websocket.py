"""The JSON gateway over WebSocket, as etcd's grpc-websocket-proxy serves it.

A text message is what a line is over HTTP: a request, or a part of the answer. Requests may follow
each other for as long as a stream lives, and are answered at once. Loaded with the first client.

Rules:
1. A message has whole requests, and no more bytes than the body of an HTTP request.
2. Of what a client may say of itself only its token counts: behind `Bearer` in the subprotocols,
   since a browser can send no other header, or in the cookie `token`.
3. An answer that is over ends the connection with a Close frame, a Close frame ends the call.
"""

from __future__ import annotations

import binascii
from base64 import b64decode
from collections.abc import Callable
from typing import Final

from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from trouped.net.http.http1 import NO_SNIFFING, Http1Connection, Request, Response

VERSION: Final = "13"
KEY_BYTES: Final = 16
_REFUSED: Final = Response(
    400, b"Bad Request\n", headers=(*NO_SNIFFING, ("Sec-Websocket-Version", VERSION))
)


class WebSocket:
    """What speaks on a connection after its request was accepted; `on_message` has a client's."""

    def __init__(self, request: Request, on_message: Callable[[bytes], None]) -> None:
        assert isinstance(request.connection, Http1Connection)
        self._connection = request.connection
        self._on_message = on_message
        self._frames = Connection(ConnectionType.SERVER)
        self._message = bytearray()  # as much as has come of it
        self._is_open = False  # whether a message to the client has begun

    def receive(self, data: bytes) -> None:
        """Take bytes from the client."""
        connection = self._connection
        self._frames.receive_data(data)
        for event in self._frames.events():
            if isinstance(event, TextMessage | BytesMessage):
                self._take(event)
            elif isinstance(event, Ping):
                connection.put(self._frames.send(event.response()))
            elif isinstance(event, CloseConnection):
                self._close(event.code)
            if connection.closed:
                return

    def _take(self, event: TextMessage | BytesMessage) -> None:
        self._message += event.data.encode() if isinstance(event, TextMessage) else event.data
        if len(self._message) > self._connection.limits.http1_body_bytes_max:
            self._close(CloseReason.MESSAGE_TOO_BIG)
        elif event.message_finished:
            message, self._message = bytes(self._message), bytearray()
            self._on_message(message)

    def _close(self, code: int) -> None:
        """End the connection, and the call with it."""
        connection = self._connection
        if self._frames.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING):
            told = CloseReason.NORMAL_CLOSURE if code == CloseReason.NO_STATUS_RCVD else code
            connection.put(self._frames.send(CloseConnection(told)))
        connection.end_now()

    def framed(self, data: bytes) -> bytes:
        """Return a part of an answer as the client gets it: each line is a message."""
        sent = []
        for line in data.splitlines(keepends=True):
            ends = line.endswith(b"\n")
            self._is_open = not ends
            text = line.removesuffix(b"\n").decode()
            sent.append(self._frames.send(TextMessage(text, message_finished=ends)))
        return b"".join(sent)

    def ending(self) -> bytes:
        """Return what is sent behind the answer."""
        rest = self.framed(b"\n") if self._is_open else b""
        if self._frames.state is ConnectionState.OPEN:
            rest += self._frames.send(CloseConnection(CloseReason.NORMAL_CLOSURE))
        return rest


def accept(request: Request, on_message: Callable[[bytes], None]) -> bool:
    """Go on by WebSocket, or refuse a client whose offer is none."""
    headers = request.headers
    key = headers.get("sec-websocket-key", "")
    try:
        is_key = len(b64decode(key, validate=True)) == KEY_BYTES
    except (binascii.Error, ValueError):
        is_key = False
    if headers.get("sec-websocket-version") != VERSION or not is_key:
        request.reply(_REFUSED)
        return False
    protocols = headers.get("sec-websocket-protocol", "")
    lines = [
        "HTTP/1.1 101 Switching Protocols",
        "Upgrade: websocket",
        "Connection: Upgrade",
        f"Sec-WebSocket-Accept: {generate_accept_token(key.encode()).decode()}",
    ]
    if protocols.startswith("Bearer"):
        lines.append("Sec-WebSocket-Protocol: Bearer")
    request.headers = _metadata(headers, protocols)
    request.switch("\r\n".join([*lines, "", ""]).encode(), WebSocket(request, on_message))
    return True


def _metadata(headers: dict[str, str], protocols: str) -> dict[str, str]:
    """Return the headers that the call has (rule 2)."""
    found = {}
    if protocols:
        offered = protocols.partition("Bearer,")[2].strip()
        found["authorization"] = f"Bearer {offered}" if offered else ""
    if (token := _cookie(headers.get("cookie", ""), "token")) is not None:
        found["authorization"] = f"Bearer {token}"
    return found


def _cookie(header: str, wanted: str) -> str | None:
    """Return a cookie's value. As in Go, and unlike in http.cookies, odd ones hide no others."""
    for pair in header.split(";"):
        name, _, value = pair.strip().partition("=")
        if name.strip() == wanted:
            return value[1:-1] if len(value) > 1 and value[0] == value[-1] == '"' else value
    return None
