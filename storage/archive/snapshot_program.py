"""The program that adds a full snapshot to an archive, and then deletes expired objects.

Its arguments are URL DIRECTORY PARENT SEQUENCE TIME_MS RETENTION_MS, where SEQUENCE and TIME_MS
identify the last segment. The archiver runs it as a separate process at low priority, so that
segments are not delayed. It prints the snapshot's time once that is stored, and reports an error as
one line on standard error.

The snapshot is first written to a nameless file next to the database, so that a slow destination
keeps no read transaction open. As in bolt/save.py, a nearly full disk ends the program.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from io import BufferedRandom
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from trouped.storage.archive.bucket import CHUNK_BYTES, Bucket
from trouped.storage.archive.changes import now_ms
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.retention import expire
from trouped.storage.archive.segment import Header, Position, read_segment
from trouped.storage.archive.snapshots import Snapshot, compress
from trouped.storage.archive.urls import open_bucket
from trouped.storage.bolt.dump import dump
from trouped.storage.bolt.save import WatchedFile, lower_priority
from trouped.storage.fs.gradual_removal import free_gradually


def add_snapshot(bucket: Bucket, directory: Path, parent: int, head: Header) -> Snapshot:
    """Upload a snapshot of a database, to follow the segment `head`.

    Raises ArchiveError and OSError.
    """

    def chunks(file: IO[bytes]) -> Iterator[bytes]:
        _read_head(bucket, head.sequence, head.time_ms)  # the dump may have taken minutes
        for chunk in compress(file):
            if os.getppid() != parent:
                sys.exit("the archiver has exited")
            yield chunk

    with (
        TemporaryFile(dir=directory, prefix="snapshot.") as nameless,
        BufferedRandom(WatchedFile(os.dup(nameless.fileno()), parent), CHUNK_BYTES) as file,
    ):
        position = Position(*dump(directory, file))
        snapshot = Snapshot(head.sequence, head.chain, position, now_ms())
        try:
            bucket.create(snapshot.name, chunks(file))
        finally:
            free_gradually(nameless.fileno())
    return snapshot


def _read_head(bucket: Bucket, sequence: int, time_ms: int) -> Header:
    """Return the archiver's last segment. Raises ArchiveError if this is not its archive."""
    head = read_segment(bucket, sequence).header
    if head.time_ms != time_ms:
        raise ArchiveError("the destination has been replaced, mounted or unmounted")
    return head


def main() -> None:
    """Run the program."""
    url, directory, *numbers = sys.argv[1:]
    parent, sequence, time_ms, retention_ms = map(int, numbers)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that a partial upload is removed
    lower_priority()
    try:
        bucket = open_bucket(url)
        head = _read_head(bucket, sequence, time_ms)
        try:
            snapshot = add_snapshot(bucket, Path(directory), parent, head)
        except ArchiveError:
            if retention_ms:  # if the destination is full, this makes room for the next attempt
                _read_head(bucket, sequence, time_ms)
                expire(bucket, now_ms() - retention_ms)
            raise
        os.write(1, b"%d\n" % snapshot.time_ms)
        if retention_ms:
            expire(bucket, snapshot.time_ms - retention_ms)
    except ArchiveError as error:
        sys.exit(str(error))
    except OSError as error:
        sys.exit(f"the data directory: {(error.strerror or str(error)).lower()}")


if __name__ == "__main__":
    main()
