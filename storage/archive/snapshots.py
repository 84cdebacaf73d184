"""Names, uploads and downloads an archive's full snapshots.

A snapshot is a backup file in etcd's format, which ends with its SHA-256, compressed with zstd. Its
name holds everything else that a restore needs to know.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final, NamedTuple

import zstandard

from trouped.storage.archive.bucket import CHUNK_BYTES, Bucket
from trouped.storage.archive.errors import DamagedError
from trouped.storage.archive.segment import Position
from trouped.storage.bolt.load import check
from trouped.storage.bolt.pages import BoltError
from trouped.storage.bolt.reader import BoltFile

SNAPSHOTS: Final = "snapshots"
_NAME: Final = (
    rf"{SNAPSHOTS}/([0-9]{{12}})-chain([0-9]+)-rev([0-9]+)-index([0-9]+)-([0-9]{{1,14}})\.db\.zst"
)


class Snapshot(NamedTuple):
    """A full snapshot in an archive."""

    sequence: int
    """The last segment that was written before the snapshot began. Replay starts after it."""
    chain: int
    position: Position
    time_ms: int

    @property
    def name(self) -> str:
        """The object's name."""
        revision, index = self.position
        return (
            f"{SNAPSHOTS}/{self.sequence:012}-chain{self.chain}-rev{revision}-index{index}"
            f"-{self.time_ms}.db.zst"
        )


def parse_snapshot(name: str) -> Snapshot | None:
    """Return the snapshot that has a name; None if the name is not a snapshot's."""
    found = re.fullmatch(_NAME, name)
    if found is None:
        return None
    sequence, chain, revision, index, time_ms = map(int, found.groups())
    return Snapshot(sequence, chain, Position(revision, index), time_ms)


def list_snapshots(bucket: Bucket) -> list[Snapshot]:
    """Return all snapshots, oldest first. Other objects are ignored."""
    return sorted(filter(None, map(parse_snapshot, set(bucket.names(SNAPSHOTS)))))


def has_expired(bucket: Bucket, snapshot: Snapshot) -> bool:
    """Return whether retention has deleted a snapshot that was listed. Raises ArchiveError."""
    return snapshot < min(list_snapshots(bucket), default=snapshot)


def compress(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Compress a stream of chunks."""
    chunker = zstandard.ZstdCompressor(level=1, write_checksum=True).chunker(chunk_size=CHUNK_BYTES)
    for chunk in chunks:
        yield from chunker.compress(chunk)
    yield from chunker.finish()  # type: ignore[no-untyped-call]


@contextmanager
def downloaded(
    bucket: Bucket, snapshot: Snapshot, scratch: Path, after_chunk: Callable[[int], None]
) -> Iterator[BoltFile]:
    """Download a snapshot to a nameless file in `scratch`, and verify it. Raises DamagedError.

    `after_chunk(done)` gets the number of bytes that have been downloaded.
    """
    done = 0
    with TemporaryFile(dir=scratch) as file:
        try:
            with zstandard.ZstdDecompressor().stream_writer(file, closefd=False) as writer:
                for chunk in bucket.read(snapshot.name):
                    writer.write(chunk)
                    done += len(chunk)
                    after_chunk(done)
            file.flush()
            bolt = _open_checked(Path(f"/proc/self/fd/{file.fileno()}"))
        except (zstandard.ZstdError, BoltError):
            raise DamagedError(f"{snapshot.name} is truncated or altered") from None
    with bolt:
        yield bolt


def _open_checked(path: Path) -> BoltFile:
    bolt = BoltFile(path)
    try:
        if not bolt.has_sha:
            raise BoltError("no checksum")
        bolt.check_sha()
        check(bolt)
    except BaseException:
        bolt.close()
        raise
    return bolt
