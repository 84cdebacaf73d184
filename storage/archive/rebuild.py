"""Rebuilds the store as it was at a revision or a time: loads a snapshot, and replays segments.

Replay writes to a database that no member is running on, so no lease can expire midway. Memory
holds a few segments at a time, whatever the length of the chain.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from trouped.base.records import frozen, replaced
from trouped.kv.replay import ReplayError, replay
from trouped.kv.store import Progress
from trouped.kv.writer import HistoryWriter
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import Chain, format_time
from trouped.storage.archive.errors import ArchiveError, DamagedError
from trouped.storage.archive.segment import Batch, Segment, read_segment, segment_name
from trouped.storage.archive.snapshots import Snapshot, downloaded
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.restore import NewCluster, restore
from trouped.storage.db.leases import load_leases
from trouped.storage.db.store import SqliteStore
from trouped.storage.maintenance.compaction import prune_slice

PREFETCHED_SEGMENTS: Final = 8
NEVER: Final = 1 << 63
_PRUNED_ROWS: Final = 10_000
_SCRATCH_CLUSTER: Final = NewCluster("default", {"default": ["http://localhost:2380"]}, "scratch")


@frozen
class Target:
    """The point to restore: the last state that is within both limits."""

    revision: int = NEVER
    time_ms: int = NEVER

    def admits(self, snapshot: Snapshot) -> bool:
        """Return whether a snapshot lies at or before this point."""
        return snapshot.position.revision <= self.revision and snapshot.time_ms <= self.time_ms


def choose_chain(chains: Sequence[Chain], target: Target) -> Chain:
    """Return the chain that holds a point. Raises ArchiveError if none does."""
    usable = [chain for chain in chains if chain.snapshots and target.admits(chain.snapshots[0])]
    if not usable:
        oldest = next((chain.snapshots[0] for chain in chains if chain.snapshots), None)
        if oldest is None:
            raise ArchiveError("the backup has no full snapshot, so no revision is restorable")
        raise ArchiveError(
            f"the backup starts later: the first restorable revision is "
            f"{oldest.position.revision}, of {format_time(oldest.time_ms)}"
        )
    chain = usable[-1]
    revision, time_ms = chain.newest
    is_open_ended = chain is chains[-1] and target.revision == NEVER
    if not (
        target.revision <= revision or target.time_ms <= time_ms or is_open_ended or chain.lacks_end
    ):
        where = "ends earlier" if chain is chains[-1] else "has a gap there, or lacks a snapshot"
        raise ArchiveError(
            f"the backup {where}: the last restorable revision before that point is {revision}, "
            f"of {format_time(time_ms)}"
        )
    return chain


class Rebuild:
    """One replay of a chain. `revision` and `time_ms` describe the state reached so far."""

    def __init__(
        self, bucket: Bucket, chain: Chain, target: Target, report: Callable[[str], None]
    ) -> None:
        """`report(text)` is called with each step, and after each segment."""
        self._bucket = bucket
        self._chain = chain
        self._target = target
        self._report = report
        self.revision = self.time_ms = self.sequence = 0

    @contextmanager
    def base(self, scratch: Path, earlier: Sequence[Chain] = ()) -> Iterator[BoltFile]:
        """Download the newest intact snapshot before the target. Raises ArchiveError."""
        damage = None
        for snapshot in filter(self._target.admits, reversed(self._chain.snapshots)):
            with ExitStack() as stack:
                self._report(f"downloading {snapshot.name}")
                try:
                    file = stack.enter_context(downloaded(self._bucket, snapshot, scratch))
                except DamagedError as error:
                    damage = error
                    self._report(f"warning: {error}")
                    continue
                self._snapshot = snapshot
                self._report(f"loading the snapshot of revision {snapshot.position.revision}")
                yield file
                return
        ends = [chain.newest[0] for chain in earlier if chain.snapshots]
        if ends:
            raise DamagedError(f"{damage}; the last restorable revision before it is {ends[-1]}")
        raise DamagedError(f"{damage}; no earlier revision is restorable")

    def replay(self, store: SqliteStore, progress: Progress) -> None:
        """Advance a store that holds `base` to the target, in its open transaction.

        Raises ArchiveError. The old cluster's alarms and lease checkpoints are cleared.
        """
        snapshot = self._snapshot
        if progress.revision != snapshot.position.revision:
            raise DamagedError(f"{snapshot.name} holds revision {progress.revision}")
        self.revision, self.time_ms = progress.revision, snapshot.time_ms
        self.sequence = snapshot.sequence
        store.save_alarms(())
        # A lease may have been renewed since its checkpoint, and segments do not record that.
        for lease in [lease for lease in load_leases(store) if lease.remaining_ttl]:
            store.save_lease(replaced(lease, remaining_ttl=0))
        writer = HistoryWriter(store, progress.hash)
        try:
            for batch in self._batches():
                if batch.time_ms > self._target.time_ms:
                    break
                revisions = batch.after(snapshot.position)
                is_last = revisions.last > self._target.revision
                if is_last:
                    revisions = revisions.up_to(self._target.revision)
                compact_revision = progress.compact_revision
                replay(revisions, store, writer, progress)
                if progress.compact_revision != compact_revision:
                    _prune(store, progress)
                self.revision = progress.revision
                if is_last:  # the batch's time is that of changes that were left out
                    break
                self.time_ms = max(self.time_ms, batch.time_ms)
        except ReplayError as error:
            self._fail(f"{segment_name(self.sequence)} does not continue the history: {error}")
        except DamagedError as error:
            self._fail(str(error))
        if self.revision < self._target.revision < NEVER:
            self._fail(f"no segment holds revision {self._target.revision}")
        progress.hash = writer.hash

    def _fail(self, reason: str) -> None:
        """Raise DamagedError, unless the damage lies beyond the wanted revision."""
        if self.revision != self._target.revision:
            raise DamagedError(
                f"{reason}; the last restorable revision before it is {self.revision}"
            ) from None

    def _batches(self) -> Iterator[Batch]:
        previous = None
        goal = min(self._target.revision, self._chain.end[0])
        for segment in self._segments():
            header = segment.header
            follows = (
                header.start == previous if previous else header.start <= self._snapshot.position
            )
            if header.chain != self._chain.number or not follows:
                raise DamagedError(f"{segment_name(header.sequence)} is not part of this chain")
            previous = header.end
            yield from segment.batches()
            self._report(f"replayed to revision {self.revision} of {goal}")

    def _segments(self) -> Iterator[Segment]:
        """Yield the segments after the snapshot, downloading a few ahead."""
        numbers = range(self.sequence + 1, self._chain.last_sequence + 1)
        with ThreadPoolExecutor(PREFETCHED_SEGMENTS) as pool:
            downloads = (pool.submit(read_segment, self._bucket, number) for number in numbers)
            ahead = deque(islice(downloads, PREFETCHED_SEGMENTS))
            while ahead:
                self.sequence += 1
                yield ahead.popleft().result()
                ahead.extend(islice(downloads, 1))


def _prune(store: SqliteStore, progress: Progress) -> None:
    """Delete compacted history, so that the database grows no larger than the original did."""
    store.save_progress(progress)
    store.commit()
    while not prune_slice(store, _PRUNED_ROWS).finished:
        pass
    store.begin()


@contextmanager
def scratch_database(
    rebuild: Rebuild, scratch: Path, earlier: Sequence[Chain] = (), bump: int = 0
) -> Iterator[Path]:
    """Rebuild the store in a temporary directory, and yield the directory of its database."""
    with TemporaryDirectory(dir=scratch, prefix="trouped-restore-") as folder:
        with rebuild.base(scratch, earlier) as file:
            restore(
                file, Path(folder), _SCRATCH_CLUSTER, wal_dir=None, bump=bump, replay=rebuild.replay
            )
        yield Path(folder, "member", "db")
