"""Rebuilds the store as it was at a revision or a time: loads a snapshot, and replays segments.

Replay writes to a database that no member is running on, so no lease can expire midway. Memory
holds a few segments at a time, whatever the length of the chain.

A wrong identity is not damage. It ends the rebuild, and no other snapshot is tried.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import apsw

from trouped.base.records import frozen
from trouped.kv.replay import ReplayError, replay
from trouped.kv.store import Progress
from trouped.kv.writer import HistoryWriter
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import Chain
from trouped.storage.archive.encryption import Identities
from trouped.storage.archive.errors import ArchiveError, DamagedError, WrongIdentityError
from trouped.storage.archive.segment import (
    Batch,
    Header,
    Segment,
    prefetched,
    read_segment,
    segment_name,
)
from trouped.storage.archive.snapshots import Snapshot, check_ciphertext, downloaded
from trouped.storage.archive.timeline import SETTLED_MS, SKEW_MS, Moment, format_time
from trouped.storage.archive.v2 import TreeReplay
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.restore import NewCluster, restore
from trouped.storage.db.store import SqliteStore
from trouped.storage.maintenance.compaction import prune_slice
from trouped.storage.wal.errors import WalDiskError, WalSpaceError

NEVER: Final = 1 << 63
UNCERTAIN_MS: Final = 1_000
"""A restore to a time says so if it may lack changes that are older than this."""
_PRUNED_ROWS: Final = 10_000
_UNRECORDED_STEP: Final = "warning: the clock went back after revision {}; check the restored data"
_NO_V2_KEYS: Final = (
    "v2 keys may be missing or outdated at this point, because release 0.8 wrote the backup or its "
    "destination was down; a later point may have them"
)
SCRATCH_FAILURES: Final = (OSError, apsw.FullError, apsw.IOError, WalDiskError, WalSpaceError)
"""What `scratch_database` raises if its directory is full or unusable."""
_SCRATCH_CLUSTER: Final = NewCluster("default", {"default": ["http://localhost:2380"]}, "scratch")

Meter = Callable[[str, int, int, str], None]
"""Takes a step's name, the amount that is done, the total or 0 if it is unknown, and their unit."""


@frozen
class Target:
    """The point to restore: the last state that is within both limits."""

    revision: int = NEVER
    time_ms: int = NEVER
    needs_v2_keys: bool = False
    """Whether a state that is known to lack v2 keys is an error."""

    def moment(self, chain: Chain) -> Moment | None:
        """Return the limit in time, if there is one. Raises ArchiveError."""
        return chain.timeline.moment(self.time_ms) if self.time_ms < NEVER else None

    def snapshots(self, chain: Chain) -> list[Snapshot]:
        """Return a chain's snapshots that lie at or before this point. Raises ArchiveError."""
        moment = self.moment(chain)
        return [
            snapshot
            for snapshot in chain.snapshots
            if snapshot.position.revision <= self.revision
            and (moment is None or moment.admits_snapshot(snapshot))
        ]


def choose_chain(
    chains: Sequence[Chain], target: Target, identities: Identities | None = None
) -> Chain:
    """Return the chain that holds a point. Raises ArchiveError if none does.

    Before its first snapshot, a chain that continues another gets the snapshots of that one.
    """
    chain = next((chain for chain in reversed(chains) if target.snapshots(chain)), None)
    if chain is None:
        oldest = next((chain.start for chain in chains if chain.snapshots), None)
        if oldest is None:
            raise ArchiveError("the backup has no full snapshot, so no revision is restorable")
        raise ArchiveError(
            f"the backup starts later: the first restorable revision is "
            f"{oldest[0]}, of {format_time(oldest[1])}"
        )
    place = chains.index(chain)
    while chains[place].continues and not _has_key(chain.recipients, identities):
        place -= 1  # several chains can hold the revision at which the keys changed
        if target.revision == chains[place].newest[0] and chains[place].snapshots:
            chain = chains[place]
    for following in chains[chains.index(chain) + 1 :]:
        if _holds(chain, target) or not following.continues:
            break
        chain = replace(following, snapshots=chain.snapshots, base=chain.base or chain)
    is_last = chain.number == chains[-1].number
    is_open_ended = is_last and target.revision == NEVER and not chain.set_aside
    if not (_holds(chain, target) or is_open_ended or chain.lacks_end):
        revision, time_ms = chain.newest
        where = "ends earlier" if is_last else "has a gap there, or lacks a snapshot"
        if chain.set_aside:
            where = "has a gap there, because wrong data was set aside"
        raise ArchiveError(
            f"the backup {where}: the last restorable revision before that point is {revision}, "
            f"of {format_time(time_ms)}"
        )
    return chain


def _holds(chain: Chain, target: Target) -> bool:
    """Return whether a chain reaches a point that one of its snapshots precedes."""
    revision, time_ms = chain.newest
    moment = target.moment(chain)
    return target.revision <= revision or (
        moment is not None
        and moment.period.sequence <= chain.last_sequence
        and (target.time_ms <= time_ms or moment.precedes(chain.last_sequence))
    )


def segments_after(bucket: Bucket, chain: Chain, snapshot: Snapshot) -> Iterator[Segment]:
    """Yield a chain's segments from a snapshot on, and check their links. Raises DamagedError."""
    previous = None
    for download in prefetched(bucket, range(snapshot.sequence + 1, chain.last_sequence + 1)):
        try:
            segment = download.result()
        except ArchiveError as error:
            raise DamagedError(str(error)) from None
        header = segment.header
        follows = header.start == previous if previous else header.start <= snapshot.position
        if not (snapshot.chain <= header.chain <= chain.number and follows):
            raise DamagedError(f"{segment_name(header.sequence)} is not part of this chain")
        previous = header.end
        yield segment


def download_progress(
    bucket: Bucket, snapshot: Snapshot, meter: Meter | None
) -> Callable[[int], None]:
    """Return a function that passes the number of a snapshot's downloaded bytes to a meter."""
    if meter is None:
        return lambda _: None
    total = 0
    with suppress(ArchiveError):  # the download decides whether the snapshot is usable
        total = bucket.size(snapshot.name)
    return lambda done: meter("downloading", done, total, "bytes")


def _has_key(recipients: Sequence[str], identities: Identities | None) -> bool:
    return not recipients or bool(identities and set(identities.recipients) & set(recipients))


def _check_identity(head: Header | None, identities: Identities | None) -> None:
    """Raise WrongIdentityError if a segment names its chain's keys, and none of them was given."""
    if head and not _has_key(head.recipients, identities):
        given = identities.recipients if identities else ()
        found = f", which has only that of {', '.join(given)}" if given else ""
        raise WrongIdentityError(
            f"chain {head.chain} is encrypted, and needs the private key of "
            f"{' or '.join(head.recipients)} in the file of --identity{found}"
        )


class Rebuild:
    """One replay of a chain. `revision` and `time_ms` describe the state reached so far."""

    def __init__(
        self,
        bucket: Bucket,
        chain: Chain,
        target: Target,
        report: Callable[[str], None],
        meter: Meter | None = None,
        identities: Identities | None = None,
    ) -> None:
        """`report(text)` is called with each step and warning, and after each segment."""
        self._bucket = bucket
        self._chain = chain
        self._target = target
        self._moment = target.moment(chain)
        self._report = report
        self._meter = meter
        self._identities = identities
        self.revision = self.time_ms = self.sequence = 0
        self._unusable = 0
        self.snapshot_damage = ""
        """Why the last snapshot that was tried could not be used."""

    def revisions_after(self, chains: Sequence[Chain]) -> int:
        """Return how many revisions the backup has after the target, at most."""
        target, newest = self._target, max(chain.newest[0] for chain in chains)
        if target.time_ms == NEVER:
            return max(0, newest - target.revision)
        return newest - target.snapshots(self._chain)[-1].position.revision

    @contextmanager
    def base(self, scratch: Path, earlier: Sequence[Chain] = ()) -> Iterator[BoltFile]:
        """Download the newest readable snapshot before the target. Raises ArchiveError."""
        _check_identity((self._chain.base or self._chain).head, self._identities)
        for snapshot in reversed(self._target.snapshots(self._chain)):
            with ExitStack() as stack:
                self._report(f"downloading {snapshot.name}")
                try:
                    file = self._download(snapshot, scratch, stack)
                except WrongIdentityError:
                    raise
                except ArchiveError as error:
                    self.snapshot_damage = str(error)
                    self._report(f"warning: {error}")
                    self._unusable = max(self._unusable, snapshot.position.revision)
                    continue
                self._snapshot = snapshot
                self._report(f"loading the snapshot of revision {snapshot.position.revision}")
                yield file
                return
        damage, ends = self.snapshot_damage, [one.newest[0] for one in earlier if one.snapshots]
        if ends:
            raise DamagedError(f"{damage}; the last restorable revision before it is {ends[-1]}")
        raise DamagedError(f"{damage}; no earlier revision is restorable")

    def _download(self, snapshot: Snapshot, scratch: Path, stack: ExitStack) -> BoltFile:
        after_chunk = download_progress(self._bucket, snapshot, self._meter)
        try:
            return stack.enter_context(
                downloaded(self._bucket, snapshot, scratch, after_chunk, self._identities)
            )
        except WrongIdentityError:
            if self._chain.recipients:  # the key fits the chain, so the age header may be damaged
                check_ciphertext(self._bucket, snapshot, after_chunk)
            raise

    def loaded(self, done: int, total: int) -> None:
        """Take the progress of `make_database`, except its last call, which follows the replay."""
        if done < total:
            self._measure("loading", done, total)

    def _measure(self, step: str, done: int, total: int, unit: str = "bytes") -> None:
        if self._meter:
            self._meter(step, done, total, unit)

    def replay(self, store: SqliteStore, progress: Progress) -> None:
        """Advance a store that holds `base` to the target, in its open transaction.

        Raises ArchiveError. The old cluster's alarms are cleared.
        """
        snapshot, timeline = self._snapshot, self._chain.timeline
        if progress.revision != snapshot.position.revision:
            raise DamagedError(f"{snapshot.name} holds revision {progress.revision}")
        self.revision, self.sequence = progress.revision, snapshot.sequence
        self.time_ms = timeline.date(snapshot.sequence, snapshot.time_ms)
        store.save_alarms(())
        writer, tree = HistoryWriter(store, progress.hash), TreeReplay(store)
        try:
            for batch in self._batches():
                revisions = batch.after(snapshot.position)
                is_last = revisions.last > self._target.revision
                if is_last:
                    revisions = revisions.up_to(self._target.revision)
                compact_revision = progress.compact_revision
                replay(revisions, store, writer, progress)
                tree.apply(batch.v2, self._target.revision)
                if progress.compact_revision != compact_revision:
                    _prune(store, progress)
                self.revision = progress.revision
                if is_last:  # the batch's time is that of changes that were left out
                    break
                has_v2 = batch.v2 is not None and any(
                    one[:2] > snapshot.position for one in batch.v2.changes
                )
                if revisions.rows or revisions.events or has_v2:
                    self.time_ms = timeline.date(self.sequence, batch.time_ms)
        except ReplayError as error:
            self._fail(f"{segment_name(self.sequence)} does not continue the history: {error}")
        except DamagedError as error:
            self._fail(str(error))
        self._check_result()
        if tree.is_incomplete and self._target.needs_v2_keys:
            raise ArchiveError(f"{_NO_V2_KEYS}. To restore it anyway, add --allow-missing-v2-keys")
        if tree.is_incomplete:
            self._report(f"warning: {_NO_V2_KEYS}")
        progress.hash = writer.hash

    def _check_result(self) -> None:
        """Raise DamagedError if the target was not reached, and warn if its time is in doubt."""
        if self.revision < self._target.revision < NEVER:
            self._fail(f"no segment holds revision {self._target.revision}")
        if self.revision < self._unusable:  # that snapshot was ahead of the segments
            self._fail(self.snapshot_damage)
        if self._moment is None:
            return
        if self._moment.is_uncertain:
            self._report("warning: a clock was wrong around that time; check the restored data")
        newest_ms = self._chain.newest[1]
        if self._target.time_ms > newest_ms + SETTLED_MS:
            self._report(
                f"warning: the backup ends at {format_time(newest_ms)}; either nothing changed "
                "after that, or the changes were not backed up"
            )

    def _fail(self, reason: str) -> None:
        """Raise DamagedError, unless the damage lies beyond the wanted revision."""
        if self.revision != self._target.revision:
            raise DamagedError(
                f"{reason}; the last restorable revision before it is {self.revision}"
            ) from None
        self._report(f"warning: {reason}; it may hold later changes to leases and users")

    def _batches(self) -> Iterator[Batch]:
        """Yield the batches after the snapshot, up to the limit in time."""
        previous_ms, moment = -NEVER, self._moment
        goal = min(self._target.revision, self._chain.end[0])
        segments = segments_after(self._bucket, self._chain, self._snapshot)
        while self.sequence < self._chain.last_sequence:
            self.sequence += 1
            if moment is not None and moment.precedes(self.sequence):
                with suppress(ArchiveError):  # the restore does not need this segment
                    segment = read_segment(self._bucket, self.sequence)
                    self._check_omitted(segment.batches(self._identities))
                return
            segment = next(segments)
            _check_identity(segment.header, self._identities)
            batches = segment.batches(self._identities)
            for batch in batches:
                if moment is not None:
                    if not moment.admits(self.sequence, batch.time_ms):
                        moment.check_end(self.sequence, batch.time_ms, self.revision)
                        self._check_omitted([batch, *batches])
                        return
                    if moment.timeline.period_of(self.sequence) is moment.period:
                        if batch.time_ms < previous_ms - SKEW_MS:
                            self._report(_UNRECORDED_STEP.format(self.revision))
                        previous_ms = batch.time_ms
                yield batch
            self._report(f"replayed to revision {self.revision} of {goal}")
            self._measure("replaying", *self._replayed())

    def _check_omitted(self, batches: Iterable[Batch]) -> None:
        """Warn if the first change that is left out may have been made well before the target."""
        if batch := next((one for one in batches if one.has_changes), None):
            latest_ms = self._chain.timeline.date(self.sequence, batch.time_ms)
            earliest_ms = max(self.time_ms, latest_ms - batch.span_ms)
            if batch.span_ms and earliest_ms + UNCERTAIN_MS < self._target.time_ms < latest_ms:
                self._report(
                    f"warning: the result may lack changes from before that time: those after "
                    f"revision {self.revision} were made between {format_time(earliest_ms)} and "
                    f"{format_time(latest_ms)}; use --to-revision to choose among them"
                )

    def _replayed(self) -> tuple[int, int, str]:
        """Return the replay's progress in terms of its target, whose segment is not known yet."""
        chain, snapshot, target = self._chain, self._snapshot, self._target
        if target.revision < NEVER:
            first = snapshot.position.revision
            return self.revision - first, target.revision - first, "revisions"
        if target.time_ms < chain.end[1]:
            first = chain.timeline.date(snapshot.sequence, snapshot.time_ms)
            return max(0, self.time_ms - first), max(0, target.time_ms - first), ""
        first = snapshot.sequence
        return self.sequence - first, chain.last_sequence - first, "segments"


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
                file,
                Path(folder),
                _SCRATCH_CLUSTER,
                wal_dir=None,
                bump=bump,
                replay=rebuild.replay,
                progress=rebuild.loaded,
            )
        yield Path(folder, "member", "db")
