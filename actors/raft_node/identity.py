"""Who a member is, by its log alone: for whoever needs that before any actor runs."""

from __future__ import annotations

from pathlib import Path

import msgpack

from trouped.storage.fs.files import default_files, scaled
from trouped.storage.wal.log import SEGMENT_BYTES, Wal


def identity(log: Path) -> tuple[int, int]:
    """Return (member id, cluster id). Nobody else may use the log; raises what opening it does."""
    wal, replay = Wal.open(log, default_files(), segment_bytes=scaled(SEGMENT_BYTES))
    wal.close()
    member, cluster = msgpack.unpackb(replay.metadata)
    return member, cluster
