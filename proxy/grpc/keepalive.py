"""Keep-alives of many clients as one stream to a member, and one renewal at a time for each lease.

Whoever asks while a lease is being renewed waits for the next renewal: an answer never tells of one
that began before it was asked for. Who does not read his answers is asked for nothing more, and his
stream ends when too much has come by it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, cast

from google.protobuf.message import DecodeError

from trouped.etcdpb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, Code
from trouped.net.grpc.client import ClientCall, GrpcClientConnection, Header
from trouped.net.grpc.connection import Call, Method
from trouped.net.grpc.failover_client import Upstream
from trouped.net.grpc.frames import MALFORMED_MESSAGE

PATH: Final = b"/etcdserverpb.Lease/LeaseKeepAlive"
RETRY_SECONDS: Final = 0.1
OWED_MAX: Final = 65_536
"""Keep-alives of one stream without an answer; one that has more is ended, as by a member."""


class Renewals:
    """The method LeaseKeepAlive of a proxy."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._lines: dict[tuple[Header, ...], Line] = {}

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        return {PATH: Method.stream(self._open)}

    def _open(self, call: Call) -> ClientStream:
        headers = cast("tuple[Header, ...]", call.identity or ())
        line = self._lines.get(headers)
        if line is None:
            line = self._lines[headers] = Line(self._upstream, headers)
        line.clients += 1
        return ClientStream(call, line, self)

    def left(self, line: Line) -> None:
        """Let go of a stream to a member that nobody needs."""
        line.clients -= 1
        if not line.clients:
            line.close()
            del self._lines[line.headers]


class ClientStream:
    """One client's keep-alives. `owed` are those without an answer."""

    def __init__(self, call: Call, line: Line, renewals: Renewals) -> None:
        self._call = call
        self._line = line
        self._renewals = renewals
        self._owed = 0
        self._waiting: deque[int] = deque()  # until he reads
        self._half_closed = False
        self._left = False

    def on_message(self, message: bytes) -> None:
        """Take one keep-alive."""
        try:
            lease = LeaseKeepAliveRequest.FromString(message).ID
        except DecodeError:
            self.fail(Code.INTERNAL, MALFORMED_MESSAGE)
            return
        if self._owed + len(self._waiting) >= OWED_MAX:
            self.fail(REQUEST_TOO_MANY_REQUESTS.code, REQUEST_TOO_MANY_REQUESTS.text)
            return
        self._waiting.append(lease)
        self.on_drain()

    def answer(self, message: bytes) -> None:
        """Hand an answer on."""
        self._owed -= 1
        self._call.send(message)
        self._end_if_done()

    def fail(self, code: int, text: str) -> None:
        """End the stream."""
        self.on_cancel()
        self._call.finish(code, text)

    def _end_if_done(self) -> None:
        if self._half_closed and not self._owed and not self._waiting:
            self.fail(Code.OK, "")

    def on_half_close(self) -> None:
        """The client sends no more: the stream ends with the last answer."""
        self._half_closed = True
        self._end_if_done()

    def on_cancel(self) -> None:
        """The call has ended; what is on its way is passed over."""
        if not self._left:
            self._left = True
            self._renewals.left(self._line)

    def on_drain(self) -> None:
        """Ask for what has waited."""
        while self._waiting and self._call.writable:
            self._owed += 1
            self._line.renew(self._waiting.popleft(), self)


class Line:
    """One stream to a member, for clients with the same headers."""

    def __init__(self, upstream: Upstream, headers: tuple[Header, ...]) -> None:
        self.headers = headers
        self.clients = 0
        self._upstream = upstream
        self._call: ClientCall | None = None
        self._connecting = False
        self._asked: dict[int, list[ClientStream]] = {}  # in the order they were asked for
        self._next: dict[int, list[ClientStream]] = {}  # these came while their lease was asked for

    def renew(self, lease: int, client: ClientStream) -> None:
        """Renew a lease for a client."""
        if lease in self._asked:
            self._next.setdefault(lease, []).append(client)
        else:
            self._ask(lease, [client])

    def _ask(self, lease: int, clients: list[ClientStream]) -> None:
        self._asked[lease] = clients
        if self._call is not None:
            self._call.send(LeaseKeepAliveRequest(ID=lease).SerializeToString())
        elif not self._connecting:
            self._connecting = True
            self._upstream.connected(self._begin)

    def _begin(self, connection: GrpcClientConnection | None) -> None:
        self._connecting = False
        if connection is None:
            self._fail_all(Code.UNAVAILABLE, self._upstream.error)
        elif self.clients:
            self._call = connection.call(PATH, self, self.headers)
            for lease in self._asked:
                self._call.send(LeaseKeepAliveRequest(ID=lease).SerializeToString())

    def on_message(self, message: bytes) -> None:
        """Hand an answer to all who have waited for it."""
        lease = LeaseKeepAliveResponse.FromString(message).ID
        clients = self._asked.pop(lease, [])
        if lease in self._next:
            self._ask(lease, self._next.pop(lease))
        for client in clients:
            client.answer(message)

    def on_end(self, code: int, text: str) -> None:
        """Tell those whose keep-alive was refused: the one that was asked for first."""
        self._call = None
        if not self._asked:
            return
        if code != Code.UNAVAILABLE:
            refused = next(iter(self._asked))
            for client in [*self._asked.pop(refused), *self._next.pop(refused, ())]:
                client.fail(code, text)
        if self._asked and self.clients:
            self._connecting = True
            loop = asyncio.get_running_loop()
            loop.call_later(RETRY_SECONDS, self._upstream.connected, self._begin)

    def _fail_all(self, code: int, text: str) -> None:
        waiting = [*self._asked.values(), *self._next.values()]
        self._asked, self._next = {}, {}
        for clients in waiting:
            for client in clients:
                client.fail(code, text)

    def close(self) -> None:
        """End the stream to the member."""
        if self._call is not None:
            self._call.cancel()
            self._call = None
