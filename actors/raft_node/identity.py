"""Reads a member's ids from its Raft log, for code that needs them before any actor runs."""

from __future__ import annotations

from pathlib import Path

import msgpack

from trouped.storage.fs.factory import default_files
from trouped.storage.fs.files import scaled
from trouped.storage.wal.log import SEGMENT_BYTES, Wal


def identity(log: Path) -> tuple[int, int]:
    """Return (member id, cluster id). No other process may have the Raft log open.

    Raises any error from opening the Raft log.
    """
    wal, replay = Wal.open(
        log, default_files(), segment_bytes=scaled(SEGMENT_BYTES), retain=True, memory_bytes=0
    )
    wal.close()
    member, cluster = msgpack.unpackb(replay.metadata)
    return member, cluster
