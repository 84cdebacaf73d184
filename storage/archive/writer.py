"""Appends a member's changes to an archive, one segment at a time.

Nothing is queued: each segment is read from the database just before its upload, and the read
transaction ends before the upload begins. A slow destination therefore holds nothing back.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.base.records import frozen
from trouped.kv.replay import Revisions
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import last_sequence
from trouped.storage.archive.changes import GapError, Mark, View, now_ms, view_of
from trouped.storage.archive.errors import ArchiveError, DamagedError, NameTakenError
from trouped.storage.archive.segment import (
    Batch,
    Header,
    encode_segment,
    read_segment,
    segment_name,
)
from trouped.storage.archive.snapshots import list_snapshots

PROBE: Final = "probe/conditional-write"
CHECK_SNAPSHOT_MS: Final = 60_000


@frozen
class Appended:
    """The outcome of `ArchiveWriter.append`. `gap` says why a chain has ended, if one has."""

    head: Header
    size: int
    is_behind: bool
    complete_ms: int
    """Everything that the member had applied at about this Unix time is in the archive."""
    gap: str = ""


class ArchiveWriter:
    """Continues an archive from its last segment. After any ArchiveError, create a new writer."""

    def __init__(self, bucket: Bucket, directory: Path, cluster_id: int) -> None:
        """Find the end of the archive, and check that it is this cluster's. Raises ArchiveError."""
        self._bucket = bucket
        self._directory = directory
        self._cluster_id = cluster_id
        self._identity = bucket.identity()
        snapshots = list_snapshots(bucket)
        self._sequence = last_sequence(bucket, snapshots)
        self._damage = ""
        self.head = self._read_head()
        if self.head is not None:
            with view_of(directory) as view:
                self._check_history(view, self.head)
        self._is_probed = False
        chain = self.head.chain if self.head else 0
        self.snapshot_ms = max((one.time_ms for one in snapshots if one.chain == chain), default=0)
        """The time of the current chain's newest snapshot; 0 if it has none."""
        self._checked_ms = now_ms()

    def _read_head(self) -> Header | None:
        """Return the header of the last intact segment; None if the archive is new."""
        for sequence in range(self._sequence, max(0, self._sequence - 100), -1):
            try:
                return read_segment(self._bucket, sequence).header
            except DamagedError as error:
                self._damage = str(error)
        if self._sequence:
            raise ArchiveError(f"{self._damage}, as are the later ones; use a new --backup-url")
        return None

    def _check_history(self, view: View, head: Header) -> None:
        """Raise ArchiveError unless the archive is a prefix of this member's history.

        The cluster ID does not prove that, because clusters with the same flags have the same ID.
        """
        is_related = head.cluster_id == self._cluster_id and view.has_session(head.session)
        if is_related and head.end > view.newest.position:
            raise ArchiveError(
                f"the backup (revision {head.end.revision}) is ahead of this member, which is "
                "either no longer the leader or was started from an old copy of its data"
            )
        if not is_related or view.last_row_crc(head.end.revision) not in (None, head.last_row_crc):
            raise ArchiveError(
                f"the destination holds another history (cluster {head.cluster_id:x}, revision "
                f"{head.end.revision}); a new or restored cluster needs its own --backup-url"
            )

    def _check_conditional_writes(self) -> None:
        with suppress(NameTakenError):
            self._bucket.create(PROBE, [b"1\n"])
            self._bucket.create(PROBE, [b"1\n"])
            raise ArchiveError("the destination overwrites objects: it must honour If-None-Match")

    def _check_destination(self) -> None:
        """Raise ArchiveError if segments written now could be lost or overwritten."""
        if not self._is_probed:
            self._check_conditional_writes()
            self._is_probed = True
            self._identity = self._identity or self._bucket.identity()  # the probe has created it
        self._check_snapshot()
        if self._bucket.identity() != self._identity:
            raise ArchiveError("the destination has been replaced, mounted or unmounted")

    def _check_snapshot(self) -> None:
        """Raise ArchiveError if the chain has lost its snapshots, as in an emptied destination."""
        if self.head and self.snapshot_ms and abs(now_ms() - self._checked_ms) >= CHECK_SNAPSHOT_MS:
            self._checked_ms = now_ms()
            if all(one.chain != self.head.chain for one in list_snapshots(self._bucket)):
                raise ArchiveError("the backup's snapshots have disappeared from the destination")

    def append(self, marks: Sequence[Mark]) -> Appended:
        """Write the next segment, unless nothing has changed. Raises ArchiveError.

        NameTakenError means that another member, or a retry of this request, wrote it first.
        """
        self._check_destination()
        with view_of(self._directory) as view:
            header, batches, gap = self._next_segment(view, marks)
        previous = self.head
        is_behind = header.end < view.newest.position
        complete_ms = header.time_ms if is_behind else view.newest.time_ms
        if previous and not (batches or gap) and header.session == previous.session:
            return Appended(previous, 0, False, complete_ms)
        data = encode_segment(header, batches)
        self._bucket.create(segment_name(header.sequence), [data])
        self.head, self._sequence, self._damage = header, header.sequence, ""
        if gap:
            self.snapshot_ms = 0
        return Appended(header, len(data), is_behind, complete_ms, gap)

    def _next_segment(self, view: View, marks: Sequence[Mark]) -> tuple[Header, list[Batch], str]:
        """Continue the chain if possible, or else start one with an empty segment."""
        head, gap = self.head, self._damage
        sequence = chain = self._sequence + 1
        start = end = view.newest.position
        time_ms = view.newest.time_ms
        batches: list[Batch] = []
        if head is not None and not gap:
            try:
                end, batches = view.changes(head.end, marks)
            except GapError as error:
                gap = str(error)
            else:
                start, chain = head.end, head.chain
                if not batches and view.compact_revision != head.compact_revision:
                    compaction = Revisions(end.revision, compact_revision=view.compact_revision)
                    batches = [Batch(time_ms, compaction, ())]
                time_ms = batches[-1].time_ms if batches else time_ms
        crc = view.last_row_crc(end.revision) or 0
        source = (view.compact_revision, self._cluster_id, view.session, crc)
        return Header(sequence, chain, time_ms, *source, start, end), batches, gap
