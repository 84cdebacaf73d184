"""The raft node's Raft log, which is stored on disk and has its recent entries cached in memory.

Ordering guarantees:

1. Entries have been passed to write(2) when `write` returns, so a killed process never lacks an
   entry that it has sent. They are durable after `sync`, or once the sync thread reports that its
   sync has finished. Responses that depend on durability wait in a queue, and are released in
   order.
2. A snapshot's record is synced before any message that refers to the snapshot is sent.
3. The Raft log is compacted only up to a durable checkpoint of the database. Entries are kept for a
   follower that is being sent a snapshot, or has just installed one (snapshot_sends.py).
"""

from __future__ import annotations

import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from trouped.actors.messages import Durable
from trouped.actors.metrics.layout import Histogram, RaftMetric
from trouped.actors.raft_node.recovery import Recovered
from trouped.actors.raft_node.sync_thread import SyncThread
from trouped.actors.runtime import failpoints
from trouped.actors.runtime.instrumentation import NOTED_NS, SYNC_TAG, Observer
from trouped.raft.messages import AfterAppend
from trouped.raft.size import NO_LIMIT
from trouped.raft.state import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from trouped.storage.wal.errors import WalSpaceError
from trouped.transport.shm.table import SharedTable

MEMORY_BYTES_MAX: Final = 32 << 20
BACKLOG_BYTES_MAX: Final = 4 * MEMORY_BYTES_MAX
"""A follower whose applier is stalled takes no entries beyond this, as it cannot compact them."""
TAIL_BYTES: Final = 16 << 20
FAST_SYNC_NS: Final = 5_000_000
PREPARE_BYTES: Final = 1 << 20
PREPARE_SLICES: Final = 4
SPACE_RETRY_SECONDS: Final = 0.05


class SyncHistogram(Histogram):
    """A histogram of sync durations that also adds slow syncs to the flight recorder."""

    def __init__(self, shm: SharedTable, name: str, observer: Observer) -> None:
        super().__init__(shm, name, RaftMetric.FSYNC)
        self._observer = observer

    def observe(self, nanoseconds: int) -> None:
        """Record a sync that has just ended, whichever thread ran it."""
        super().observe(nanoseconds)
        if nanoseconds >= NOTED_NS:
            self._observer.note(SYNC_TAG, time.monotonic_ns() - nanoseconds, nanoseconds)


class RaftLog:
    """Writes, syncs and compacts the Raft log.

    Only the raft node's thread calls it. Helper threads sync and preallocate segments.
    """

    def __init__(
        self,
        recovered: Recovered,
        *,
        snapshot_count: int,
        catchup: int,
        max_wals: int,
        out_of_space: Callable[[str], None],
        watch: Callable[[int], None],
        syncs: Histogram,
        writes: Histogram,
        syncing: Callable[[int], None] = lambda since_ns: None,
    ) -> None:
        """Take over the recovered Raft log. The callbacks and histograms are used as follows.

        - `out_of_space(text)` is called with the error after each write that finds the disk full,
          and with "" after a write succeeds.
        - `watch(descriptor)` receives a descriptor that becomes readable when `synced` should be
          called.
        - `syncing(since)` receives the start time of each background sync (CLOCK_MONOTONIC in ns),
          and 0 when no sync is in flight any more.
        - `syncs` and `writes` record the duration of each sync and each write.
        """
        self.wal = recovered.wal
        self.storage = recovered.storage
        self.snapshot_index = recovered.snapshot.index
        self.memory_bytes = 0
        self._covered_requests = 0
        self.sync_ns = 0
        self.conf_indexes: deque[int] = deque()
        """The indexes of the configuration changes that have not been applied yet."""
        self._configurations = [(recovered.applied_index, recovered.conf_state)]
        self._snapshot_count = snapshot_count
        self._catchup = catchup
        self._max_wals = max_wals
        self._out_of_space = out_of_space
        self._watch = watch
        self._syncs, self._writes = syncs, writes
        self._syncing = syncing
        syncing(0)
        self._unwritten: HardState | None = None
        self._preparer: SyncThread | None = None
        self._preparing = 0
        self.wal.outgrows = True
        self._pending: deque[tuple[int, Sequence[AfterAppend]]] = deque()
        self.syncer: SyncThread | None = None
        first, last = self.storage.first_index(), self.storage.last_index()
        self._note_appended(
            self.storage.entries(first, last + 1, NO_LIMIT) if last >= first else ()
        )
        while self.conf_indexes and self.conf_indexes[0] <= recovered.applied_index:
            self.conf_indexes.popleft()

    # --- writing ----------------------------------------------------------------------------------

    def write(self, entries: Sequence[Entry], hard_state: HardState | None, *, now: bool) -> None:
        """Write entries and the hard state as one record. Blocks while the disk is full.

        `now` must be true if there are entries, or if the term or vote changed. Otherwise only the
        commit index changed, and it is written with the next record.
        """
        if hard_state is not None:
            self._unwritten = hard_state
            self.storage.set_hard_state(hard_state)
        if not now:
            return
        failpoints.hit("raftBeforeSave")
        while True:
            try:
                self.wal.append(entries, self._unwritten)
                break
            except WalSpaceError as error:
                self._wait_for_space(error)
        self._writes.observe(self.wal.write_ns)
        self._unwritten = None
        self._out_of_space("")
        if entries:
            if entries[0].index <= self.storage.last_index():
                self._forget_from(entries[0].index)
            self.storage.append(entries)
            self._note_appended(entries)

    def _wait_for_space(self, error: WalSpaceError) -> None:
        """Pause before a retry, and release the segments that a restart would not need."""
        self._out_of_space(str(error))
        with suppress(WalSpaceError):  # releasing renames a segment, which may need free space
            self.wal.release(self.snapshot_index, min(2, self._max_wals))
        time.sleep(SPACE_RETRY_SECONDS)

    def _forget_from(self, index: int) -> None:
        """Stop accounting for the entries from `index` on, which a new leader is replacing."""
        last = self.storage.last_index()
        replaced = self.storage.entries(max(index, self.storage.first_index()), last + 1, NO_LIMIT)
        self.memory_bytes -= sum(len(entry.data) for entry in replaced)
        while self.conf_indexes and self.conf_indexes[-1] >= index:
            self.conf_indexes.pop()

    def _note_appended(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self.memory_bytes += len(entry.data)
            if entry.type != EntryType.NORMAL:
                self.conf_indexes.append(entry.index)

    def install(self, snapshot: Snapshot) -> None:
        """Record a snapshot whose file is complete and durable. The Raft log continues after it."""
        metadata = snapshot.metadata
        failpoints.hit("raftBeforeSaveSnap")
        while True:
            try:
                self.wal.save_snapshot(metadata)
                break
            except WalSpaceError as error:
                self._wait_for_space(error)
        self._out_of_space("")
        failpoints.hit("raftAfterSaveSnap")
        failpoints.hit("raftBeforeApplySnap")
        self.storage.apply_snapshot(snapshot)
        failpoints.hit("raftAfterApplySnap")
        self.snapshot_index = metadata.index
        self.memory_bytes = 0
        self.conf_indexes.clear()
        self._configurations = [(metadata.index, metadata.conf_state)]

    def prepare(self) -> None:
        """Preallocate part of the next segment on a thread, so that no write or heartbeat waits."""
        if self.wal.prepared or not self.wal.in_use:  # an idle member needs only one segment
            return
        if self._preparer is None:
            self._preparer = SyncThread(self._prepare_some, "log-prepare")
        done, _ = self._preparer.outcome()
        if done == self._preparing:
            self._preparing = self._preparer.submit()

    def _prepare_some(self) -> None:
        with suppress(WalSpaceError):  # the append that needs the space will report it
            for _ in range(PREPARE_SLICES):
                if self.wal.prepare_slice(PREPARE_BYTES):
                    return

    # --- syncing ----------------------------------------------------------------------------------

    @property
    def settled(self) -> bool:
        """Whether all Raft responses that waited for a background sync have been released."""
        return not self._pending

    def sync(self) -> None:
        """Sync on the calling thread."""
        failpoints.hit("walBeforeSync")
        started = time.monotonic_ns()
        self.wal.sync()
        self.sync_ns = time.monotonic_ns() - started
        self._syncs.observe(self.sync_ns)
        failpoints.hit("walAfterSync")
        failpoints.hit("raftAfterSave")

    def sync_in_background(self, responses: Sequence[AfterAppend]) -> None:
        """Sync on the sync thread. `synced` returns the `responses` once that has finished."""
        failpoints.hit("walBeforeSync")
        if self.syncer is None:
            self.syncer = SyncThread(self.wal.sync, "log-sync")
            self._watch(self.syncer.descriptor)
        if not self._pending:
            self._syncing(time.monotonic_ns())
        self._pending.append((self.syncer.submit(), responses))

    @property
    def has_synced(self) -> bool:
        """Whether `synced` has responses to return, even if the thread sent no wake-up."""
        pending = self._pending
        return bool(pending) and self.syncer is not None and self.syncer.done >= pending[0][0]

    def sync_counts(self) -> tuple[int, int]:
        """Return how many background syncs have been requested, and how many have finished."""
        done = 0 if self.syncer is None else self.syncer.done
        return self._pending[-1][0] if self._pending else done, done

    def wake_when_synced(self, *, wanted: bool) -> bool:
        """Set whether the sync thread wakes the raft node when a sync finishes.

        Returns True if a sync finished while wake-ups were off, so that the caller must wake
        itself.
        """
        if self.syncer is None or self.syncer.wakes is wanted:
            return False
        self.syncer.wakes = wanted
        return wanted and self.has_synced

    def queue_responses(self, responses: Sequence[AfterAppend]) -> None:
        """Queue `responses` behind those that already wait for a sync, without a new sync."""
        self._pending.append((self._pending[-1][0], responses))

    def synced(self) -> list[AfterAppend]:
        """Return, in order, the responses whose background sync has finished."""
        assert self.syncer is not None, "no background sync was started"
        done, self.sync_ns = self.syncer.outcome()
        self._syncs.observe(self.sync_ns)
        failpoints.hit("walAfterSync")
        failpoints.hit("raftAfterSave")
        released: list[AfterAppend] = []
        while self._pending and self._pending[0][0] <= done:
            released += self._pending.popleft()[1]
        self._syncing(time.monotonic_ns() if self._pending else 0)
        return released

    def commits_change(self, hard_state: HardState | None) -> bool:
        """Return whether `hard_state` commits a membership change, and so must be synced.

        A new commit index normally needs no sync, because a member can learn it again from its
        peers. But suppose that a removal leaves a single member, which then loses its commit index
        in a crash. That member would still count the removed member as a voter, and so could not
        become leader. No peer would be left to tell it that the removal was committed.
        """
        changes = self.conf_indexes
        return hard_state is not None and bool(changes) and hard_state.commit >= changes[0]

    # --- compaction -------------------------------------------------------------------------------

    def conf_applied(self, index: int, conf_state: ConfState) -> None:
        """Record the configuration that is in effect from an applied index on."""
        self._configurations.append((index, conf_state))

    def cover(
        self, durable: Durable, requests: int, kept_from: Callable[[int], float] = lambda _: inf
    ) -> bool:
        """Record that the database is durable up to an index, and compact the Raft log if due.

        Compaction is due when --snapshot-count more requests have been applied, or when the entries
        use too much memory, or more of the disk than is left. Until then this returns False.

        `requests` is the total number of requests that this member has applied. `kept_from(bytes)`
        takes the size of the entries in memory, and returns the index after which followers still
        need the entries (snapshot_sends.py).
        """
        free_bytes = self.wal.free_bytes()
        full = self.memory_bytes > min(MEMORY_BYTES_MAX, free_bytes)
        index = durable.applied_index
        if index <= self.snapshot_index:
            return False
        if requests - self._covered_requests < self._snapshot_count and not full:
            return False
        position = bisect_right(self._configurations, index, key=lambda known: known[0]) - 1
        self._configurations = self._configurations[position:]
        conf_state = self._configurations[0][1]
        try:
            metadata = SnapshotMetadata(index, self.storage.term(index), conf_state)
            # On a slow disk, sync the record with the next entries, so heartbeats do not wait.
            self.wal.save_snapshot(metadata, now=self.sync_ns < FAST_SYNC_NS)
        except WalSpaceError:
            return False
        self._covered_requests = requests
        self.storage.create_snapshot(index, conf_state)
        self.snapshot_index = index
        keep_from = index - self._catchup
        if full:
            tail_bytes = min(TAIL_BYTES, (free_bytes + self.memory_bytes) // 4)
            keep_from = max(keep_from, self._before_tail(index, tail_bytes))
        self._compact(int(min(keep_from, kept_from(self.memory_bytes))))
        return True

    def _before_tail(self, index: int, tail_bytes: int) -> int:
        """Return the compaction index that leaves `tail_bytes` of entries in memory.

        The result is never above `index`.
        """
        first = self.storage.first_index()
        position, excess = first - 1, self.memory_bytes - tail_bytes
        for entry in self.storage.entries(first, index + 1, NO_LIMIT):
            if excess <= 0:
                break
            position, excess = entry.index, excess - len(entry.data)
        return position

    def _compact(self, keep_from: int) -> None:
        first = self.storage.first_index()
        if keep_from >= first:
            for entry in self.storage.entries(first, keep_from + 1, NO_LIMIT):
                self.memory_bytes -= len(entry.data)
            self.storage.compact(keep_from)
        with suppress(WalSpaceError):  # releasing renames a segment, which may need free space
            self.wal.release(self.storage.first_index() - 1, self._max_wals)
        failpoints.hit("raftAfterWALRelease")

    def close(self) -> None:
        """Stop the threads and close the files."""
        for thread in (self.syncer, self._preparer):
            if thread is not None:
                thread.close()
        self.wal.close()
