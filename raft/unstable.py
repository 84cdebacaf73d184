"""The tail of the Raft log that is not yet known to be durable.

`offset` is the index of the first entry of this tail. Entries below `offset_in_progress` have been
handed to the caller for writing, but the write is not yet acknowledged. If a snapshot is waiting to
be installed, it precedes all entries of the tail.
"""

from __future__ import annotations

from collections.abc import Sequence

from trouped.raft.config import INFO, Trace, ignore
from trouped.raft.errors import InvariantError
from trouped.raft.state import Entry, Snapshot


class Unstable:
    """The entries and snapshot that are held in memory until they have been written.

    Invariants:
    - entries[i].index == offset + i.
    - offset <= offset_in_progress <= offset + len(entries).
    - The log ends at offset + len(entries) - 1, whether or not anything is unstable.
    - With a snapshot: offset == snapshot.metadata.index + 1 until entries follow it.
    """

    __slots__ = (
        "entries",
        "offset",
        "offset_in_progress",
        "snapshot",
        "snapshot_in_progress",
        "trace",
    )

    def __init__(self, offset: int, trace: Trace = ignore) -> None:
        self.entries: list[Entry] = []
        self.offset = offset
        self.offset_in_progress = offset
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False
        self.trace = trace

    def check(self) -> None:
        """Raise InvariantError if an invariant is broken. Checks only the first and last entry."""
        entries, offset, snapshot = self.entries, self.offset, self.snapshot
        end = offset + len(entries)
        if entries and (entries[0].index != offset or entries[-1].index != end - 1):
            raise InvariantError(f"unstable entries are not [{offset},{end})")
        if not offset <= self.offset_in_progress <= end:
            raise InvariantError(f"in progress {self.offset_in_progress} not in [{offset},{end}]")
        if snapshot is not None:
            behind = offset - snapshot.metadata.index - 1
            if behind < 0 or (behind and not entries):
                raise InvariantError(f"unstable begins {behind} behind its snapshot")

    def maybe_term(self, index: int) -> int | None:
        """Return the term of the unstable entry or snapshot at `index`; None if there is none."""
        position = index - self.offset
        if position >= 0:
            return self.entries[position].term if position < len(self.entries) else None
        snapshot = self.snapshot
        if snapshot is not None and snapshot.metadata.index == index:
            return snapshot.metadata.term
        return None

    def has_next_entries(self) -> bool:
        """Return whether any entries have yet to be handed to the caller for writing."""
        return self.offset_in_progress < self.offset + len(self.entries)

    def next_entries(self) -> tuple[Entry, ...]:
        """Return the entries that have yet to be handed to the caller for writing."""
        return tuple(self.entries[self.offset_in_progress - self.offset :])

    def next_snapshot(self) -> Snapshot | None:
        """Return the pending snapshot, unless it was already handed to the caller for writing."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept_in_progress(self) -> None:
        """Record that all current entries and the snapshot have been handed out for writing."""
        self.offset_in_progress = self.offset + len(self.entries)
        self.snapshot_in_progress = self.snapshot is not None

    def stable_to(self, index: int, term: int) -> None:
        """Drop the entries up to (index, term), which are now durable.

        If the term differs, a newer leader has since replaced those entries. The write of the
        replacements is still in flight, so the acknowledgement is ignored.
        """
        position = index - self.offset
        ours = self.maybe_term(index)
        if ours is None:
            self.trace(INFO, f"entry at index {index} missing from unstable log; ignoring")
        elif position < 0:
            self.trace(INFO, f"entry at index {index} matched unstable snapshot; ignoring")
        elif ours != term:
            self.trace(
                INFO,
                f"entry at (index,term)=({index},{term}) mismatched with "
                f"entry at ({index},{ours}) in unstable log; ignoring",
            )
        else:
            del self.entries[: position + 1]
            self.offset = index + 1
            self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snap_to(self, index: int) -> None:
        """Drop the pending snapshot at `index`, which is now durable."""
        if self.snapshot is not None and self.snapshot.metadata.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all entries and continue after `snapshot`."""
        self.offset = self.offset_in_progress = snapshot.metadata.index + 1
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def truncate_and_append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing any existing ones from the first new index on."""
        first = entries[0].index
        position = first - self.offset
        if position == len(self.entries):
            self.entries.extend(entries)
        elif position <= 0:
            self.trace(INFO, f"replace the unstable entries from index {first}")
            self.entries = list(entries)
            self.offset = self.offset_in_progress = first
        else:
            self.trace(INFO, f"truncate the unstable entries before index {first}")
            self.slice(self.offset, first)  # raises if there would be a gap
            del self.entries[position:]
            self.entries.extend(entries)
            self.offset_in_progress = min(self.offset_in_progress, first)

    def slice(self, lo: int, hi: int) -> tuple[Entry, ...]:
        """Return entries [lo, hi), which must all be unstable."""
        if lo > hi:
            raise InvariantError(f"invalid unstable.slice {lo} > {hi}")
        upper = self.offset + len(self.entries)
        if lo < self.offset or hi > upper:
            raise InvariantError(f"unstable.slice[{lo},{hi}) out of bound [{self.offset},{upper}]")
        return tuple(self.entries[lo - self.offset : hi - self.offset])
