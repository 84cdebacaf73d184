"""The program that adds a full snapshot to an archive, and then deletes expired objects.

Its arguments are URL DIRECTORY RAFT_LOG PARENT and a `Job` as JSON. The archiver runs it as a
separate process at low priority, so that segments are not delayed. It prints the snapshot's name
once that is stored, and reports an error as one line on standard error.

Standard input is a socket. The program sends the snapshot's Raft index there, and uploads nothing
until the archiver answers that peers have confirmed it.

The snapshot is first written to a nameless file next to the database, so that a slow destination
keeps no read transaction open. If the volume has no room for that file, the snapshot is uploaded as
it is read. The program ends if the member needs the space that it holds (bolt/headroom.py).
"""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final, NamedTuple

from trouped.environment import env
from trouped.storage.archive.bucket import CHUNK_BYTES, Bucket
from trouped.storage.archive.clock import Clock
from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.retention import Retention, expire
from trouped.storage.archive.segment import Header, Position, read_segment
from trouped.storage.archive.snapshots import Snapshot, compress, parse_snapshot, upload
from trouped.storage.archive.urls import open_bucket
from trouped.storage.bolt.dump import exporting
from trouped.storage.bolt.headroom import EXHAUSTED, POLL_SECONDS, Headroom
from trouped.storage.bolt.save import exit_after, lower_priority, spill
from trouped.storage.fs.gradual_removal import free_gradually

CONFIRMATION_SECONDS: Final = 60
_CLEANUP_SECONDS: Final = 0.05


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
    recipients: Sequence[str] = ()
    """The member's own, because the destination cannot be trusted to name them."""


def _end_process(reason: str) -> None:
    os.write(2, f"{reason}\n".encode())
    os.kill(os.getpid(), signal.SIGTERM)
    env.sleep(_CLEANUP_SECONDS)
    os._exit(1)


class SnapshotProgram:
    """One run of the program. Its methods raise ArchiveError and OSError."""

    def __init__(
        self,
        bucket: Bucket,
        directory: Path,
        raft_log: Path,
        parent: int,
        job: Job,
        clock: Clock,
        await_confirmation: Callable[[int], None],
        abort: Callable[[str], None] = _end_process,
    ) -> None:
        self._abort = abort
        self._bucket = bucket
        self._directory = directory
        self._raft_log = raft_log
        self._parent = parent
        self._job = job
        self._clock = clock
        self._await_confirmation = await_confirmation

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
        head, recipients = self._read_head(), tuple(self._job.recipients)
        if head.recipients != recipients:
            raise ArchiveError("the chain has other recipients than this member")
        headroom = Headroom(self._directory, self._raft_log)
        with (
            _giving_way(headroom, self._abort),
            TemporaryFile(dir=self._directory, prefix="snapshot.") as file,
            ExitStack() as transaction,
        ):
            position, size, chunks = transaction.enter_context(exporting(self._directory))
            chunks = compress(chunks)
            if headroom.fits(size):
                spill(chunks, file, headroom, self._parent)
                transaction.close()
                file.seek(0)
                chunks = iter(partial(file.read, CHUNK_BYTES), b"")
            time_ms = max(0, self._clock.steady_ms() + offset_ms)
            snapshot = Snapshot(
                head.sequence, head.chain, Position(*position), time_ms, bool(recipients)
            )
            try:
                self._await_confirmation(snapshot.position.raft_index)
                self._read_head()  # the export may have taken minutes
                upload(self._bucket, snapshot, self._while_parent_lives(chunks), recipients)
            finally:
                free_gradually(file.fileno(), until=headroom.is_exhausted)
        return snapshot

    def _while_parent_lives(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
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


@contextmanager
def _giving_way(headroom: Headroom, abort: Callable[[str], None]) -> Iterator[None]:
    """End the process if the member needs its space, even while the destination does not answer."""
    done = env.event()

    def watch() -> None:
        while not done.wait(POLL_SECONDS):
            if headroom.is_exhausted():
                abort(f"the data directory: {EXHAUSTED}")

    env.start_thread("headroom", watch)
    try:
        yield
    finally:
        done.set()


def _ask_archiver(index: int) -> None:
    """Wait until the state at a Raft index may be archived. Raises ArchiveError."""
    with socket.socket(fileno=os.dup(0)) as archiver:
        archiver.settimeout(CONFIRMATION_SECONDS)
        try:
            archiver.send(b"%d" % index)
            answer = archiver.recv(1)
        except TimeoutError:
            raise ArchiveError(f"peers have not confirmed the data at Raft index {index}") from None
    if not answer:
        sys.exit("the archiver has exited")


def main() -> None:
    """Run the program."""
    url, directory, raft_log, parent, job = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that a partial upload is removed
    lower_priority()
    try:
        program = SnapshotProgram(
            open_bucket(url),
            Path(directory),
            Path(raft_log),
            int(parent),
            Job(*json.loads(job)),
            Clock(),
            _ask_archiver,
        )
        program.run(lambda snapshot: os.write(1, snapshot.name.encode()))
    except ArchiveError as error:
        sys.exit(str(error))
    except OSError as error:
        exit_after(error)


if __name__ == "__main__":
    main()
