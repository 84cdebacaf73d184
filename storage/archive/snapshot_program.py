"""The program that adds a full snapshot to an archive, and then deletes expired objects.

Its arguments are URL DIRECTORY PARENT and a `Job` as JSON. The archiver runs it as a separate
process at low priority, so that segments are not delayed. It prints the snapshot's name once that
is stored, and reports an error as one line on standard error.

The snapshot is first written to a nameless file next to the database, so that a slow destination
keeps no read transaction open. As in bolt/save.py, a nearly full disk ends the program.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator
from io import BufferedRandom
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, NamedTuple

from trouped.storage.archive.bucket import CHUNK_BYTES, Bucket
from trouped.storage.archive.clock import Clock
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.retention import Retention, expire
from trouped.storage.archive.segment import Header, Position, read_segment
from trouped.storage.archive.snapshots import Snapshot, compress, parse_snapshot
from trouped.storage.archive.urls import open_bucket
from trouped.storage.bolt.dump import dump
from trouped.storage.bolt.save import WatchedFile, lower_priority
from trouped.storage.fs.gradual_removal import free_gradually


class Job(NamedTuple):
    """What the archiver tells the program."""

    sequence: int
    time_ms: int
    """With `sequence`, identifies the archive by its last segment."""
    offset_ms: int | None
    """Converts steady time to the clock of that segment. If it is None, objects only expire."""
    retention_ms: int = 0
    interval_ms: int = 0
    newest: str = ""
    """The name of the newest snapshot, if there is one."""
    newest_seen_ms: int = 0
    """A steady time at which that snapshot existed."""


class SnapshotProgram:
    """One run of the program. Its methods raise ArchiveError and OSError."""

    def __init__(
        self, bucket: Bucket, directory: Path, parent: int, job: Job, clock: Clock
    ) -> None:
        self._bucket = bucket
        self._directory = directory
        self._parent = parent
        self._job = job
        self._clock = clock

    def run(self, stored: Callable[[Snapshot], object]) -> None:
        """Add a snapshot, announce it with `stored`, and delete what has expired."""
        newest, seen_ms = parse_snapshot(self._job.newest), self._job.newest_seen_ms
        if self._job.offset_ms is not None:
            try:
                added = self.add_snapshot(self._job.offset_ms)
            except ArchiveError:
                self._expire(newest, seen_ms)  # makes room, if the destination is full
                raise
            stored(added)
            newest, seen_ms = added, added.time_ms - self._job.offset_ms
        self._expire(newest, seen_ms)

    def add_snapshot(self, offset_ms: int) -> Snapshot:
        """Upload a snapshot of the database."""
        head = self._read_head()
        with (
            TemporaryFile(dir=self._directory, prefix="snapshot.") as nameless,
            BufferedRandom(
                WatchedFile(os.dup(nameless.fileno()), self._parent), CHUNK_BYTES
            ) as file,
        ):
            position = Position(*dump(self._directory, file))
            time_ms = self._clock.steady_ms() + offset_ms
            snapshot = Snapshot(head.sequence, head.chain, position, max(0, time_ms))
            try:
                self._read_head()  # the dump may have taken minutes
                self._bucket.create(snapshot.name, self._chunks(file))
            finally:
                free_gradually(nameless.fileno())
        return snapshot

    def _chunks(self, file: IO[bytes]) -> Iterator[bytes]:
        for chunk in compress(file):
            if os.getppid() != self._parent:
                sys.exit("the archiver has exited")
            yield chunk

    def _expire(self, newest: Snapshot | None, seen_ms: int) -> None:
        if newest is not None and self._job.retention_ms:
            self._read_head()
            retention = Retention(self._job.retention_ms, self._job.interval_ms)
            expire(self._bucket, retention, newest, self._clock.steady_ms() - seen_ms)

    def _read_head(self) -> Header:
        """Return the archiver's last segment. Raises ArchiveError if this is not its archive."""
        head = read_segment(self._bucket, self._job.sequence).header
        if head.time_ms != self._job.time_ms:
            raise ArchiveError("the destination has been replaced, mounted or unmounted")
        return head


def main() -> None:
    """Run the program."""
    url, directory, parent, job = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that a partial upload is removed
    lower_priority()
    try:
        program = SnapshotProgram(
            open_bucket(url), Path(directory), int(parent), Job(*json.loads(job)), Clock()
        )
        program.run(lambda snapshot: os.write(1, snapshot.name.encode()))
    except ArchiveError as error:
        sys.exit(str(error))
    except OSError as error:
        sys.exit(f"the data directory: {(error.strerror or str(error)).lower()}")


if __name__ == "__main__":
    main()
