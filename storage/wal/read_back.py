"""Reads committed entries back from the segments on disk, in short steps and without an index.

A segment may hold entries that a later leader replaced, or that a snapshot from a leader voided. An
entry is therefore held back until a commit index or a local snapshot covers it, in its own record
or a later one. Every record is verified by its CRC and by the chain of CRCs.

No file stays open between steps, so segments may be released, recycled or deleted meanwhile.
"""

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from trouped.raft.errors import CompactedError
from trouped.raft.state import Entry
from trouped.storage.wal.errors import WalCorruptError
from trouped.storage.wal.log import Wal
from trouped.storage.wal.record import (
    Record,
    RecordType,
    SegmentHeader,
    SegmentReader,
    decode_batch_and_commit,
    decode_snapshot,
    read_header,
)

UNREADABLE: Final = (CompactedError, WalCorruptError, OSError)
"""What this module raises if entries are gone or damaged."""


def segment_of(wal: Wal, index: int) -> int:
    """Return the number of the segment from which on `index` must be looked for."""
    if (number := wal.unreleased_before(index)) is not None:
        return number
    numbers = wal.numbers
    after = bisect_right(numbers, index, key=lambda number: _header(wal, number).next_index)
    if not after:
        raise CompactedError
    return numbers[after - 1]


def read_back(wal: Wal, index: int, step_bytes: int) -> Iterator[list[Entry]]:
    """Yield consecutive committed entries from `index` on. Raises CompactedError after the last.

    Each step reads about `step_bytes`, or one larger record, and may yield no entries.
    """
    held: list[Entry] = []  # they start at `index`
    for records in _records(wal, segment_of(wal, index), step_bytes):
        committed: list[Entry] = []
        for record in records:
            commit = 0
            if record.type == RecordType.SNAPSHOT:
                snapshot, restarts = decode_snapshot(record.body)
                commit = snapshot.index
                if restarts:
                    held.clear()
            elif record.type == RecordType.BATCH:
                batch, commit = decode_batch_and_commit(record.first, record.body)
                if record.entry_count:
                    if record.first > index + len(held):
                        raise CompactedError
                    entries = batch.entries(max(0, index - record.first))
                    held[max(0, record.first - index) :] = entries
            if (count := commit + 1 - index) > 0:
                if count > len(held):
                    raise CompactedError
                committed += held[:count]
                del held[:count]
                index += count
        yield committed
    raise CompactedError


class Cursor:
    """One reader's position in the segments, with the entries that have been read ahead."""

    def __init__(self, wal: Wal, step_bytes: int) -> None:
        self._wal = wal
        self._step_bytes = step_bytes
        self._steps: Iterator[list[Entry]] | None = None
        self._first = 0
        self._entries: list[Entry] = []  # they start at `_first`
        self._retried_index = 0

    def read(self, index: int, wanted: int) -> list[Entry]:
        """Return entries from `index` on. Takes one step if fewer than `wanted` have been read.

        Raises one of UNREADABLE.
        """
        if self._steps is not None and 0 <= index - self._first <= len(self._entries):
            del self._entries[: index - self._first]
            self._first = index
            try:
                if len(self._entries) < wanted:
                    self._entries += next(self._steps)
            except CompactedError:  # the segment that it has finished may be gone, so start over
                if index == self._retried_index:  # the entries themselves are missing
                    self._steps = None
                    raise
                self._retried_index = index
            else:
                return self._entries
        self._steps = None
        steps = read_back(self._wal, index, self._step_bytes)
        self._steps, self._first, self._entries = steps, index, next(steps)
        return self._entries


def _records(wal: Wal, number: int, step_bytes: int) -> Iterator[list[Record]]:
    """Yield the records from the start of a segment to the end of the Raft log."""
    header, following = _header(wal, number), None
    offset, sequence, previous = 0, header.sequence, header.previous
    while True:
        if following is None and number + 1 in wal.numbers:
            following = _header(wal, number + 1)
        with _opened(wal, number) as descriptor:
            reader = SegmentReader(wal.files, descriptor, wal.path_of(number), header)
            reader.offset, reader.sequence, reader.previous = offset, sequence, previous
            records = reader.records(following.sequence if following else None, step_bytes)
        if records and following:
            with _opened(wal, number + 1) as descriptor:  # so that no step waits for the disk
                wal.files.begin_reading(descriptor, 2 * offset, 2 * reader.offset)
        offset, sequence, previous = reader.offset, reader.sequence, reader.previous
        if records:
            yield records
        elif following is None:
            return
        elif (sequence, previous) == (following.sequence, following.previous):
            number, header, following, offset = number + 1, following, None, 0
        else:
            raise WalCorruptError(wal.path_of(number), offset, "bad record")


def _header(wal: Wal, number: int) -> SegmentHeader:
    with _opened(wal, number) as descriptor:
        header = read_header(wal.files, descriptor)
    if header is None or header.number != number:
        raise WalCorruptError(wal.path_of(number), 0, "bad segment header")
    return header


@contextmanager
def _opened(wal: Wal, number: int) -> Iterator[int]:
    descriptor = wal.files.open(wal.path_of(number))
    try:
        yield descriptor
    finally:
        wal.files.close(descriptor)
