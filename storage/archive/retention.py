"""Deletes the objects that no restore within the retention period needs."""

from __future__ import annotations

from itertools import takewhile

from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.segment import list_sequences, segment_name
from trouped.storage.archive.snapshots import list_snapshots


def expire(bucket: Bucket, before_ms: int) -> None:
    """Delete what precedes the newest snapshot taken before a time. Raises ArchiveError.

    Snapshots are deleted before segments, so that an interruption leaves no snapshot without the
    segments that follow it.
    """
    snapshots = list_snapshots(bucket)
    old = list(takewhile(lambda snapshot: snapshot.time_ms <= before_ms, snapshots))
    if old:
        bucket.delete([snapshot.name for snapshot in old[:-1]])
        unneeded = takewhile(lambda number: number < old[-1].sequence, list_sequences(bucket))
        bucket.delete([segment_name(number) for number in unneeded])
