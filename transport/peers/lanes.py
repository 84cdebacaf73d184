"""Lanes of a link between two members: what is sent in one never queues behind another."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from trouped.base.records import frozen


class Lane(IntEnum):
    """Who gets a payload, and by which connection it goes. Append-only: peers may be newer."""

    CONTROL = 0
    """raft: heartbeats, votes, read indexes, small answers."""
    APPEND = 1
    """raft: MsgApp, its answers, forwarded proposals."""
    SNAPSHOT = 2
    """snapshotter: chunks and their answers."""
    LEASE = 3
    """lessor: keep-alives and questions for the primary lessor. Shares CONTROL's connection."""
    HASH = 4
    """compactor: hashes of the history, to be compared. Shares CONTROL's connection; members of the
    first release don't know it."""


@frozen
class Channel:
    """The limits of one of the three connections to a peer.

    `patience` multiplies the connection's liveness timeouts. A liveness check queues behind the
    data in the same stream, so a connection for bulk data needs more time. Slow checks are harmless
    there: when the control connection closes, the other two are redialled anyway.
    """

    name: str
    messages_max: int
    outbox_bytes: int
    frame_bytes: int
    patience: int


CHANNELS: Final = (
    Channel("control", 64, 4 << 20, 64 << 10, 1),
    Channel("append", 16, 64 << 20, 1 << 20, 5),
    Channel("snapshot", 4, 16 << 20, 1 << 20, 20),
)
