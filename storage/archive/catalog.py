"""Finds an archive's chains, from its listings and the last segment of each chain."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from trouped.base.records import frozen
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.errors import ArchiveError, DamagedError
from trouped.storage.archive.segment import Header, list_sequences, read_segment
from trouped.storage.archive.snapshots import Snapshot, list_snapshots


@frozen
class Chain:
    """A run of segments without a gap in the history, with its snapshots, oldest first."""

    number: int
    last_sequence: int
    head: Header | None
    """The header of the last intact segment; None if there is none."""
    snapshots: Sequence[Snapshot]
    holes: int
    """The number of segments that are missing after the first snapshot, or damaged at the end."""

    @property
    def lacks_end(self) -> bool:
        """Whether the last segment is missing or damaged, so that `end` is too early."""
        return self.head is None or self.head.sequence < self.last_sequence

    @property
    def end(self) -> tuple[int, int]:
        """The revision and the time up to which every state can be restored."""
        ends = [(first.position.revision, first.time_ms) for first in self.snapshots[:1]]
        if self.head is not None:
            ends.append((self.head.end.revision, self.head.time_ms))
        return max(ends, default=(0, 0))

    @property
    def newest(self) -> tuple[int, int]:
        """The revision and the time of the newest state. A snapshot can be ahead of `end`."""
        return max([self.end, *((one.position.revision, one.time_ms) for one in self.snapshots)])


def format_time(time_ms: int) -> str:
    """Format a Unix time as RFC 3339."""
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"


def last_sequence(bucket: Bucket, snapshots: Sequence[Snapshot]) -> int:
    """Return the number of the last segment; 0 if there is none. Raises ArchiveError."""
    known = snapshots[-1].sequence if snapshots else 0
    return max(list_sequences(bucket, known), default=known)


def list_chains(bucket: Bucket) -> list[Chain]:
    """Return the chains, oldest first. Raises ArchiveError, also if the archive is empty."""
    snapshots = list_snapshots(bucket)
    sequences = list(list_sequences(bucket))
    last = max([*sequences[-1:], *(snapshot.sequence for snapshot in snapshots)], default=0)
    if not last:
        raise ArchiveError("there is no backup at this URL")
    chains: list[Chain] = []
    while last and (snapshots or not chains):
        floor = snapshots[-1].chain if snapshots else 0
        head = _last_intact(bucket, [number for number in sequences if floor <= number <= last])
        number = head.chain if head is not None else floor
        own = [snapshot for snapshot in snapshots if snapshot.chain == number]
        snapshots = [snapshot for snapshot in snapshots if snapshot.chain < number]
        first = own[0].sequence if own else last
        intact_to = head.sequence if head is not None else 0
        holes = last - first - sum(first < one <= intact_to for one in sequences)
        chains.append(Chain(number, last, head, own, holes))
        last = max(0, number - 1)
    return chains[::-1]


def _last_intact(bucket: Bucket, sequences: Sequence[int]) -> Header | None:
    for sequence in reversed(sequences):
        try:
            return read_segment(bucket, sequence).header
        except DamagedError:
            continue  # counted in `Chain.holes`, and reported by any replay that needs it
    return None
