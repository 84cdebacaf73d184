"""Reads of clients that ask for more than they take: the rest of their requests wait.

Their answers can't be left with the member: it would take all clients of the proxy for one that
does not read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from trouped.net.grpc.call import CallConnection
from trouped.net.grpc.connection import Call

READS: Final = frozenset({b"/etcdserverpb.KV/Range", b"/etcdserverpb.KV/Txn"})
"""What may have big answers."""
OPEN_MAX: Final = 32
"""Reads of one client that are with a member at a time."""


class PendingRead(Protocol):
    """A read that is ready to be forwarded. It must call `over` once, however it ends."""

    over: Callable[[], None] | None

    def start(self) -> None:
        """Forward the read to a member."""


class Reader:
    """One client: how many of its reads are `open`, and which wait."""

    __slots__ = ("open", "waiting")

    def __init__(self) -> None:
        self.open = 0
        self.waiting: deque[tuple[Call, PendingRead]] = deque()


class Readers:
    """All clients that have reads under way."""

    def __init__(self) -> None:
        self._readers: dict[CallConnection, Reader] = {}

    def begin(self, call: Call, forwarded: PendingRead) -> None:
        """Hand a read on when it is its turn."""
        reader = self._readers.setdefault(call.connection, Reader())
        reader.waiting.append((call, forwarded))
        call.on_close = lambda: self._go_on(call.connection)
        self._go_on(call.connection)

    def _go_on(self, connection: CallConnection) -> None:
        reader = self._readers.get(connection)
        if reader is None:
            return
        while reader.waiting and reader.open < OPEN_MAX:
            call, forwarded = reader.waiting[0]
            if not call.closed:
                if not call.take_room(0):
                    call.on_drain = lambda: self._go_on(connection)
                    return
                call.on_drain = None
                reader.open += 1
                forwarded.over = lambda: self._over(connection, reader)
            reader.waiting.popleft()
            if not call.closed:
                forwarded.start()
        if not reader.open and not reader.waiting:
            self._readers.pop(connection, None)

    def _over(self, connection: CallConnection, reader: Reader) -> None:
        reader.open -= 1
        self._go_on(connection)
