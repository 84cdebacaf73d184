"""Checks the part of the Raft log that a restart would read, while another process writes it.

A record may be read while it is being written, and a segment while it is being recycled. A fault
therefore counts only if a second reading finds it too.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from pathlib import Path

from trouped.storage.fs.files import Files
from trouped.storage.wal.errors import WalCorruptError
from trouped.storage.wal.record import SegmentHeader, SegmentReader, read_header, read_remains
from trouped.storage.wal.segment import SEGMENT_NAME


def check_segment(directory: Path, files: Files, below: int | None) -> int | None:
    """Check the newest segment with a number `below` the given one. Raises WalCorruptError.

    Returns its number, or None if none is left. The Raft log must have been recovered.
    """
    fault = ""
    with suppress(FileNotFoundError):  # the segment has been released, and so have older ones
        while True:
            try:
                return _check(directory, files, below)
            except WalCorruptError as error:
                if str(error) == fault:
                    raise
                fault = str(error)
    return None


def _check(directory: Path, files: Files, below: int | None) -> int | None:
    names = filter(None, map(SEGMENT_NAME.fullmatch, files.list(directory)))
    paths = {int(name[1], 16): directory / name[0] for name in names}
    number = max((one for one in paths if below is None or one < below), default=None)
    if number is None:
        return None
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
                return number
            reader.records(following.sequence)
            is_whole = reader.sequence == following.sequence
        else:
            reader.records()
            remains = read_remains(
                files, descriptor, reader.offset, sequence=reader.sequence, seed=header.seed
            )
            is_whole = remains.proof is None
    if not is_whole:
        raise WalCorruptError(paths[number], reader.offset, "bad record")
    return number
