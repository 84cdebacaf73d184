"""Connections between raft nodes themselves: what consensus says passes no other process.

Each side dials the other, once for each lane, and only the dialler speaks: a cut may be one-way. A
connection begins with GREETING, by which the peer port knows whose it is; then TLS, if that is
spoken there; then frames as in wire.py, each behind its length in 4 bytes. The first has no payload
and says who speaks. Until it is answered by TAKEN nothing else is sent: a port may take connections
while nobody is there to handle them.

Rules:
1. No call waits. What the socket does not take waits in an outbox, as in connection.py.
2. All frames of a connection have one route and count up from 1. Anything else ends it.
3. There may be no such connection at any time: then messages go by the transport.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.base.records import frozen
from trouped.transport.peers.frame import GREETING as GREETING
from trouped.transport.peers.frame import (
    HEADER,
    PROTOCOL_VERSION,
    decode_header,
    decode_payloads,
    encode_frame,
)
from trouped.transport.peers.lanes import CHANNELS, Channel
from trouped.transport.peers.outbox import Outbox

TAKEN: Final = b"\x01"
SOCKET_NAME: Final = "raft-node.in"
"""Where in the run directory a raft node is handed the sockets that are for it."""
PIECE_BYTES: Final = 64 << 10
"""Above the longest record of TLS: nothing stays behind in OpenSSL, where epoll does not see it."""
RECORD_BYTES: Final = 16 << 10
"""Of TLS, which gives one record at a time and does not read ahead."""
PIECES_PER_TURN: Final = 16
FRAME_BYTES_MAX: Final = 512 << 20
_LENGTH_BYTES: Final = 4
_ROUTE: Final = slice(8, 40)
_PLAIN: Final = (BlockingIOError,)


class RefusedError(Exception):
    """Whoever is there is not to be spoken with; the text says why."""


@frozen
class Place:
    """Where the raft node of a member can be dialled: by TLS as `host` if it `is_secure`."""

    member: int
    host: str
    address: str
    port: int
    is_secure: bool


def _not_now(connection: socket.socket) -> tuple[type[OSError], ...]:
    """Return what a socket raises that can't go on yet."""
    if type(connection) is socket.socket:
        return _PLAIN
    import ssl

    return ssl.SSLWantReadError, ssl.SSLWantWriteError


def inbox_path(run_dir: Path) -> Path:
    """Return the socket by which a member's raft node is handed others."""
    return run_dir / SOCKET_NAME


def hand_over(connection: socket.socket, run_dir: Path, *, is_secure: bool) -> bool:
    """Give a connection to the member's raft node and close it here; False if it takes none."""
    with connection, suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as way:
        way.setblocking(False)
        way.connect(str(inbox_path(run_dir)))
        socket.send_fds(way, [b"\1" if is_secure else b"\0"], [connection.fileno()])
        return True
    return False


class Outbound:
    """What is said to one member on one lane. Times are CLOCK_MONOTONIC in seconds."""

    __slots__ = ("_channel", "_counter", "_not_now", "_outbox", "_rest", "_route", "lane", "socket")

    def __init__(
        self,
        connection: socket.socket,
        lane: int,
        route: tuple[int, int, int, int],
        *,
        patience: float,
    ) -> None:
        """`connection` was greeted, and waits. What waits longer than `patience` is dropped."""
        self.socket = connection
        self.lane = lane
        self._route = route
        self._channel: Channel = CHANNELS[lane]
        self._outbox = Outbox(self._channel.outbox_bytes, patience)
        self._counter = 0
        self._rest: bytes | memoryview = b""
        self._not_now = _not_now(connection)

    def begin(self) -> None:
        """Say who speaks and wait until the other side takes it. Raises OSError."""
        self.send(time.monotonic(), [])
        if self.socket.recv(len(TAKEN)) != TAKEN:
            raise ConnectionRefusedError("the peer's raft node takes no connection")
        self.socket.setblocking(False)

    @property
    def is_full(self) -> bool:
        """Whether something waits for room."""
        return bool(self._rest)

    def send(self, now: float, payloads: Sequence[bytes]) -> tuple[int, int]:
        """Say something; return (bytes that were framed, payloads that were dropped).

        Raises OSError when the connection is over.
        """
        if not self._rest:
            return self._send_frame(payloads), 0
        dropped = 0
        for payload in payloads:
            dropped += len(self._outbox.put(now, self.lane, payload))
        return 0, dropped

    def go_on(self, now: float) -> tuple[int, int]:
        """There may be room again; returns and raises as `send`."""
        self._write(self._rest)
        size, dropped = 0, len(self._outbox.expire(now))
        while not self._rest:
            _, payloads = self._outbox.head(now, self._channel.frame_bytes)
            if not payloads:
                break
            self._outbox.remove(payloads)
            size += self._send_frame(payloads)
        return size, dropped

    def expire(self, now: float) -> int:
        """Drop what has waited too long; return how much."""
        return len(self._outbox.expire(now))

    def _send_frame(self, payloads: Sequence[bytes]) -> int:
        self._counter += 1
        frame = encode_frame(self.lane, self._route, self._counter, payloads)
        self._write(len(frame).to_bytes(_LENGTH_BYTES, "little") + frame)
        return len(frame)

    def _write(self, data: bytes | memoryview) -> None:
        rest = data
        try:
            sent = self.socket.send(data)
            if sent == len(data):
                self._rest = b""
                return
            rest = memoryview(data)[sent:]
            while rest:
                rest = rest[self.socket.send(rest) :]
        except self._not_now:
            pass
        self._rest = rest

    def is_over(self) -> bool:
        """Tell whether the other side has closed it: it never says anything."""
        try:
            return not self.socket.recv(PIECE_BYTES)
        except self._not_now:
            return False
        except OSError:
            return True


class Inbound:
    """What one member says on one lane."""

    __slots__ = (
        *("_buffer", "_counter", "_is_stranger", "_is_wrong", "_needed", "_not_now", "_route"),
        *("lane", "sender", "socket"),
    )

    def __init__(self, connection: socket.socket) -> None:
        """`connection` has been read up to the first frame, and does not wait."""
        self.socket = connection
        self.sender = 0
        """Who speaks; 0 until it was said."""
        self.lane = 0
        self._route = b""
        self._counter = 0
        self._buffer = bytearray()
        self._needed = _LENGTH_BYTES
        self._is_wrong = False
        """Whether a frame was not as it must be."""
        self._is_stranger = False
        self._not_now = _not_now(connection)

    @property
    def is_malformed(self) -> bool:
        """Whether it has said what no raft node says; one that is not known here yet has not."""
        return self._is_wrong and not self._is_stranger

    def read(self, admits: Callable[[int, int, int], bool]) -> tuple[list[bytes], int, bool]:
        """Return (payloads that have come, bytes of their frames, whether more may come).

        `admits(cluster, sender, receiver)` is asked once.
        """
        payloads: list[bytes] = []
        size = 0
        for _ in range(PIECES_PER_TURN):
            try:
                data = self.socket.recv(PIECE_BYTES)
            except self._not_now:
                break
            except OSError:
                return payloads, size, False
            if not data:
                return payloads, size, False
            size += len(data)
            if self._buffer:
                self._buffer += data
                if len(self._buffer) >= self._needed:
                    used = self._parse(self._buffer, payloads, admits)
                    del self._buffer[:used]
            else:  # mostly whole frames come
                used = self._parse(data, payloads, admits)
                if used < len(data):
                    self._buffer += data[used:]
            if self._is_wrong:
                return payloads, size, False
            if len(data) < (PIECE_BYTES if self._not_now is _PLAIN else RECORD_BYTES):
                break  # mostly there is no more; else epoll tells, for less than an exception
        return payloads, size, True

    def _parse(
        self,
        buffer: bytes | bytearray,
        payloads: list[bytes],
        admits: Callable[[int, int, int], bool],
    ) -> int:
        """Take whole frames out of a buffer; return how long they were."""
        at = 0
        while True:
            self._needed = _LENGTH_BYTES
            if len(buffer) - at < _LENGTH_BYTES:
                break
            length = int.from_bytes(buffer[at : at + _LENGTH_BYTES], "little")
            if not HEADER.size <= length <= (FRAME_BYTES_MAX if self._route else HEADER.size):
                self._is_wrong = True
                break
            self._needed += length
            if len(buffer) - at < self._needed:
                break
            frame = bytes(buffer[at + _LENGTH_BYTES : at + self._needed])
            at += self._needed
            found = self._open(frame, admits)
            if found is None:
                self._is_wrong = True
                break
            payloads += found
        return at

    def _open(self, frame: bytes, admits: Callable[[int, int, int], bool]) -> list[bytes] | None:
        header = decode_header(frame)
        if header is None or header.version != PROTOCOL_VERSION:
            return None
        self._counter += 1
        if header.counter != self._counter:
            return None
        if not self._route:
            if header.lane not in (0, 1):
                return None
            if not admits(header.cluster_id, header.sender, header.receiver):
                self._is_stranger = True
                return None
            self._route, self.lane, self.sender = frame[_ROUTE], header.lane, header.sender
            with suppress(OSError):  # it is over then, as the next read tells
                self.socket.send(TAKEN)
        elif frame[_ROUTE] != self._route or header.lane != self.lane:
            return None
        return decode_payloads(frame, header.payload_count)
