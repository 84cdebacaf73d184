"""Checks the part of the Raft log that a restart would read, while another process writes it.

A record may be read while it is being written, and a segment while it is being recycled. The scrub
therefore believes a fault only if a later step finds it too.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from pathlib import Path

from trouped.storage.fs.files import Files
from trouped.storage.wal.errors import WalCorruptError
from trouped.storage.wal.record import SegmentHeader, SegmentReader, read_header, read_remains
from trouped.storage.wal.segment import SEGMENT_NAME


def segment_below(directory: Path, files: Files, below: int | None) -> int | None:
    """Return the number of the newest segment `below` the given one, or None if none is left."""
    numbers = _paths(directory, files)
    return max((one for one in numbers if below is None or one < below), default=None)


def check_segment(directory: Path, files: Files, number: int) -> None:
    """Read a segment of a recovered Raft log once. Raises WalCorruptError or OSError."""
    with suppress(FileNotFoundError):  # the segment has been released
        if number in (paths := _paths(directory, files)):
            _check(paths, files, number)


def _paths(directory: Path, files: Files) -> dict[int, Path]:
    names = map(SEGMENT_NAME.fullmatch, files.list(directory) if files.exists(directory) else ())
    return {int(name[1], 16): directory / name[0] for name in names if name}


def _check(paths: dict[int, Path], files: Files, number: int) -> None:
    with ExitStack() as stack:

        def opened(path: Path) -> tuple[int, SegmentHeader]:
            descriptor = files.open(path)
            stack.callback(files.close, descriptor)
            if (header := read_header(files, descriptor)) is None:
                raise WalCorruptError(path, 0, "bad segment header")
            return descriptor, header

        descriptor, header = opened(paths[number])
        reader = SegmentReader(files, descriptor, paths[number], header)
        if number + 1 in paths:
            (_, following), (_, newest) = opened(paths[number + 1]), opened(paths[max(paths)])
            is_covered = following.next_index <= newest.snapshot.index + 1
            if is_covered or following.sequence <= header.sequence:
                return
            reader.records(following.sequence)
            is_whole = reader.sequence == following.sequence
        else:
            reader.records()
            remains = read_remains(
                files, descriptor, reader.offset, sequence=reader.sequence, seed=header.seed
            )
            # The writer may have appended the record that was missing, and then the proof.
            is_whole = remains.proof is None or bool(reader.records(reader.sequence + 1))
    if not is_whole:
        raise WalCorruptError(paths[number], reader.offset, "bad record")
