"""Direct TCP connections between raft nodes, which let Raft messages bypass the transport actor.

A raft node dials each peer once per traffic class (a *lane*: control or append). Only the dialling
side sends Raft messages on a connection, so a partition can affect just one direction. A connection
is set up in these steps:

1. The dialling side sends the bytes GREETING, by which the peer port recognises a raft node.
2. Both sides perform a TLS handshake, if the port uses TLS.
3. The dialling side sends an empty frame whose header identifies the sender. Every frame (frame.py)
   is prefixed with its length in 4 bytes.
4. The receiving raft node replies with the acknowledgement TAKEN. The dialling side sends nothing
   more until then, because the port also accepts connections while no raft node is running.

Rules:

1. No call blocks once the connection is set up. Data that the socket does not accept waits in a
   bounded send queue (outbox.py).
2. All frames on a connection have the same cluster id, sender, receiver and session id, and their
   counters run from 1. A frame that breaks this rule closes the connection.
3. A direct connection may be missing at any time. Messages then go through the transport actor.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.base.records import frozen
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
"""The Unix socket in the run directory on which the raft node receives inbound connections."""
READ_BYTES: Final = 64 << 10
"""The number of bytes to request in each socket read.

The size exceeds the largest TLS record, so each read consumes a whole record. With a smaller size,
the rest of a record would stay in OpenSSL's buffer, where epoll cannot see it.
"""
RECORD_BYTES: Final = 16 << 10
"""The largest TLS record. OpenSSL returns one record per read and does not read ahead."""
READS_PER_POLL: Final = 16
FRAME_BYTES_MAX: Final = 512 << 20
_LENGTH_BYTES: Final = 4
_ROUTE: Final = slice(8, 40)
_PLAIN: Final = (BlockingIOError,)


class RefusedError(Exception):
    """A peer connection was rejected by either side; the message gives the reason."""


@frozen
class PeerAddress:
    """The address of a peer's raft node.

    If `is_secure` is set, the connection uses TLS, with `host` as the server name.
    """

    member: int
    host: str
    address: str
    port: int
    is_secure: bool


def _would_block(connection: socket.socket) -> tuple[type[OSError], ...]:
    """Return the exceptions that this socket raises when an operation would block."""
    if type(connection) is socket.socket:
        return _PLAIN
    import ssl

    return ssl.SSLWantReadError, ssl.SSLWantWriteError


def inbox_path(run_dir: Path) -> Path:
    """Return the path of the Unix socket on which the raft node receives inbound connections."""
    return run_dir / SOCKET_NAME


def hand_over(connection: socket.socket, run_dir: Path, *, is_secure: bool) -> bool:
    """Pass a connection's descriptor to the local raft node, and close it in this process.

    Returns False if the raft node could not receive it.
    """
    with connection, suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as inbox:
        inbox.setblocking(False)
        inbox.connect(str(inbox_path(run_dir)))
        socket.send_fds(inbox, [b"\1" if is_secure else b"\0"], [connection.fileno()])
        return True
    return False


class Outbound:
    """The sending end of a direct TCP connection to a peer's raft node, for one traffic class.

    Times are CLOCK_MONOTONIC in seconds.
    """

    __slots__ = (
        "_channel",
        "_counter",
        "_outbox",
        "_route",
        "_unsent",
        "_would_block",
        "lane",
        "socket",
    )

    def __init__(
        self,
        connection: socket.socket,
        lane: int,
        route: tuple[int, int, int, int],
        *,
        max_wait_seconds: float,
    ) -> None:
        """Wrap a blocking socket that has sent GREETING.

        Queued payloads expire after `max_wait_seconds`.
        """
        self.socket = connection
        self.lane = lane
        self._route = route
        self._channel: Channel = CHANNELS[lane]
        self._outbox = Outbox(self._channel.outbox_bytes, max_wait_seconds)
        self._counter = 0
        self._unsent: bytes | memoryview = b""
        self._would_block = _would_block(connection)

    def begin(self) -> None:
        """Identify this member and block until the peer accepts the connection. Raises OSError."""
        self.send(time.monotonic(), [])
        if self.socket.recv(len(TAKEN)) != TAKEN:
            raise ConnectionRefusedError("the peer's raft node did not accept the connection")
        self.socket.setblocking(False)

    @property
    def is_full(self) -> bool:
        """Whether part of a frame is waiting for space in the socket buffer."""
        return bool(self._unsent)

    def send(self, now: float, payloads: Sequence[bytes]) -> tuple[int, int]:
        """Send or queue payloads; return (bytes of frames sent, number of payloads dropped).

        Raises OSError if the connection is broken.
        """
        if not self._unsent:
            return self._send_frame(payloads), 0
        dropped = 0
        for payload in payloads:
            dropped += len(self._outbox.put(now, self.lane, payload))
        return 0, dropped

    def resume(self, now: float) -> tuple[int, int]:
        """Send queued data now that the socket is writable again.

        Returns (bytes of frames sent, number of payloads dropped). Raises OSError if the connection
        is broken.
        """
        self._write(self._unsent)
        size, dropped = 0, len(self._outbox.expire(now))
        while not self._unsent:
            _, payloads = self._outbox.head(now, self._channel.frame_bytes)
            if not payloads:
                break
            self._outbox.remove(payloads)
            size += self._send_frame(payloads)
        return size, dropped

    def expire(self, now: float) -> int:
        """Drop the payloads that have waited too long, and return their number."""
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
                self._unsent = b""
                return
            rest = memoryview(data)[sent:]
            while rest:
                rest = rest[self.socket.send(rest) :]
        except self._would_block:
            pass
        self._unsent = rest

    def is_closed(self) -> bool:
        """Return whether the peer has closed the connection. The peer never sends data on it."""
        try:
            return not self.socket.recv(READ_BYTES)
        except self._would_block:
            return False
        except OSError:
            return True


class Inbound:
    """The receiving end of a direct connection from a peer's raft node, for one traffic class."""

    __slots__ = (
        *(
            "_buffer",
            "_counter",
            "_is_unknown_sender",
            "_is_rejected",
            "_needed",
            "_would_block",
            "_route",
        ),
        *("lane", "sender", "socket"),
    )

    def __init__(self, connection: socket.socket) -> None:
        """Wrap a non-blocking socket whose next bytes are the first frame."""
        self.socket = connection
        self.sender = 0
        """The peer's member id; 0 until the first frame has arrived."""
        self.lane = 0
        self._route = b""
        self._counter = 0
        self._buffer = bytearray()
        self._needed = _LENGTH_BYTES
        self._is_rejected = False
        """Whether a frame was rejected, which ends the connection."""
        self._is_unknown_sender = False
        self._would_block = _would_block(connection)

    @property
    def is_malformed(self) -> bool:
        """Whether the sender has violated the wire protocol.

        A connection that was rejected only because its sender is unknown is not malformed.
        """
        return self._is_rejected and not self._is_unknown_sender

    def read(self, admits: Callable[[int, int, int], bool]) -> tuple[list[bytes], int, bool]:
        """Read what has arrived; return (payloads, bytes read, whether the connection is open).

        `admits(cluster, sender, receiver)` is called once, to authorise the first frame.
        """
        payloads: list[bytes] = []
        size = 0
        for _ in range(READS_PER_POLL):
            try:
                data = self.socket.recv(READ_BYTES)
            except self._would_block:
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
            else:  # the common case: whole frames, parsed without buffering
                used = self._parse(data, payloads, admits)
                if used < len(data):
                    self._buffer += data[used:]
            if self._is_rejected:
                return payloads, size, False
            if len(data) < (READ_BYTES if self._would_block is _PLAIN else RECORD_BYTES):
                break  # probably drained; asking epoll is cheaper than a BlockingIOError
        return payloads, size, True

    def _parse(
        self,
        buffer: bytes | bytearray,
        payloads: list[bytes],
        admits: Callable[[int, int, int], bool],
    ) -> int:
        """Append the payloads of all complete frames to `payloads`; return the bytes consumed."""
        at = 0
        while True:
            self._needed = _LENGTH_BYTES
            if len(buffer) - at < _LENGTH_BYTES:
                break
            length = int.from_bytes(buffer[at : at + _LENGTH_BYTES], "little")
            if not HEADER.size <= length <= (FRAME_BYTES_MAX if self._route else HEADER.size):
                self._is_rejected = True
                break
            self._needed += length
            if len(buffer) - at < self._needed:
                break
            frame = bytes(buffer[at + _LENGTH_BYTES : at + self._needed])
            at += self._needed
            found = self._decode(frame, admits)
            if found is None:
                self._is_rejected = True
                break
            payloads += found
        return at

    def _decode(self, frame: bytes, admits: Callable[[int, int, int], bool]) -> list[bytes] | None:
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
                self._is_unknown_sender = True
                return None
            self._route, self.lane, self.sender = frame[_ROUTE], header.lane, header.sender
            with suppress(OSError):  # the next read detects the broken connection
                self.socket.send(TAKEN)
        elif frame[_ROUTE] != self._route or header.lane != self.lane:
            return None
        return decode_payloads(frame, header.payload_count)
