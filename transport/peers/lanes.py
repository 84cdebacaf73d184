"""Traffic classes (lanes) between two members, and the connections (channels) that carry them.

Separate connections prevent head-of-line blocking: a heartbeat never queues behind Raft log
entries, and neither queues behind a snapshot.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from trouped.base.records import frozen


class Lane(IntEnum):
    """A class of peer traffic, which selects the receiving actor and the connection.

    The numbers are part of the wire format, so values may only be appended.
    """

    CONTROL = 0
    """For the raft node: heartbeats, votes, ReadIndex messages and small responses."""
    APPEND = 1
    """For the raft node: MsgApp and forwarded proposals."""
    SNAPSHOT = 2
    """For the snapshotter: snapshot chunks and their acknowledgements."""
    LEASE = 3
    """For the lessor: keep-alives and queries to the primary lessor. Uses CONTROL's connection."""
    HASH = 4
    """For the compactor: hashes for the corruption check. Uses CONTROL's connection.

    Release 0.1 does not know this lane.
    """


@frozen
class Channel:
    """The size limits and timeouts of one of the three connections to a peer.

    `timeout_factor` multiplies the connection's liveness timeouts. A liveness check queues behind
    the data on its connection, so a connection for bulk data needs longer timeouts. Those do not
    delay recovery: when the control connection, which carries heartbeats, closes, the other two are
    redialled anyway.
    """

    name: str
    messages_max: int
    outbox_bytes: int
    frame_bytes: int
    timeout_factor: int


CHANNELS: Final = (
    Channel("control", 64, 4 << 20, 64 << 10, 1),
    Channel("append", 16, 64 << 20, 1 << 20, 5),
    Channel("snapshot", 4, 16 << 20, 1 << 20, 20),
)
