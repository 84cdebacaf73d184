"""The applier: runs the state machine, and is the only writer of the database.

Owns      the database (one writer connection) and the state machine on top of it.
Receives  Apply and InstallSnapshot from the raft node; Prune and Vacuum from the compactor;
          Checkpointed from the snapshotter; Flush, Tick.
Sends     Applied to gateways (the results of their own sessions, and every commit while they have
          waiting watchers or reads); AppliedTo to the raft node; Committed to the snapshotter;
          CompactionScheduled, Pruned and Vacuumed to the compactor; LeaseFacts to the lessor.
Crashes   on an entry that is out of sequence, on a database that it cannot trust, and on any other
          message. All of its state is in the database: after a restart it sends its applied index
          in a Hello, and the raft node resumes from there.

Each batch of entries is one SQLite transaction. The applied index, term, configuration, hash, data
and results commit together or not at all, and no result is sent before COMMIT.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Any, Final

from trouped.actors.applier.disk_space import DiskSpace
from trouped.actors.applier.maintenance import Maintenance
from trouped.actors.applier.publisher import Publisher
from trouped.actors.applier.transaction import OpenTransaction
from trouped.actors.messages import Apply, Checkpointed, InstallSnapshot, Prune, Vacuum
from trouped.actors.metrics.apply import ApplyTimes
from trouped.actors.metrics.layout import ApplierMetric
from trouped.actors.runtime import failpoints
from trouped.actors.runtime.base import Actor, handles, run
from trouped.actors.shared.applier_state import ApplierStateWriter
from trouped.kv.cluster import decode_member_change
from trouped.kv.machine import Machine
from trouped.kv.operations import operations_of
from trouped.raft.conf_change import decode, next_conf_state
from trouped.raft.state import Entry, EntryType
from trouped.storage.archive.journal import JournaledStore
from trouped.storage.db.database import (
    generation,
    open_installed,
    open_or_create,
    open_writer,
    parse_file_name,
    set_current,
    snapshot_name,
)
from trouped.storage.db.store import SqliteStore
from trouped.storage.fs.failures import DISK_ERRORS, retry_while_disk_full
from trouped.transport.local.context import ActorContext
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.local.streams import Welcome
from trouped.transport.shm.table import Cell

APPLY_SECONDS_MAX: Final = 1.0
"""The time limit of one transaction. The remaining entries wait for the next transaction.

The limit bounds the work that is repeated if the applier is killed in the middle of a transaction.
"""
LARGE_BYTES_MAX: Final = 64 << 20
"""The limit on the total size of the large responses that one transaction holds in memory."""


class Applier(Actor):
    """The actor that executes Raft log entries against the database and commits them."""

    tick_seconds = 0.2

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        self._waiting: list[Entry] = []  # received, and not executed yet
        self._applied_index = 0  # as of the last COMMIT; the state machine may be ahead
        self._uncounted_requests = 0
        self._store_class = JournaledStore if context.config.backup_url else SqliteStore
        self._shared = ApplierStateWriter(self.shm)
        self._publisher = Publisher(self, self._shared)

    def on_start(self) -> None:
        """Open or create the database. Runs on the actor's thread."""
        self._directory = self.context.data_dir / "member" / "db"
        self._disk = DiskSpace(self, self._shared, self.context.data_dir / "member")
        self._maintenance = Maintenance(
            self, self._shared, self._disk, self._record_operations, self._open_rewritten
        )
        self._store = self._store_class(
            retry_while_disk_full(
                partial(open_or_create, self._directory), self._disk.free_or_sleep
            )
        )
        self._publish_generation()
        self.metric(ApplierMetric.INSTALLING, 0)
        self._times = ApplyTimes(self.shm)
        self._load_machine()
        self._disk.reserve(self._store)
        self._publish_loaded_state()

    def have(self, sender: str) -> int:
        """Return the applied index to the raft node, which sends the entries after it."""
        return self._applied_index if sender == "raft-node" else 0

    def welcome(self, receiver: str, have: int) -> list[int]:
        """Handle a new stream to a gateway or the compactor, and return the applied index for it.

        For a gateway, `have` is its session id, by which results are routed to it.
        """
        if receiver.startswith("gateway-"):
            self._publisher.add_gateway(receiver, have)
        elif receiver == "compactor":
            self._maintenance.compactor_is_new = True
        return [self._applied_index]

    def stats(self) -> dict[str, Any]:
        """Return the database's indexes and revisions, and how much work is pending."""
        return {
            "applied_index": self._machine.applied_index,
            "revision": self._machine.revision,
            "compact_revision": self._machine.compact_revision,
            "waiting": len(self._waiting),
        }

    # --- messages ---------------------------------------------------------------------------------

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """Drop the waiting entries when the raft node opens a new stream, which resends them."""
        if message.sender == "raft-node":
            self._waiting.clear()

    @handles(Apply)
    def apply(self, message: Apply) -> None:
        """Queue entries for the next Flush.

        If earlier entries are missing, ask the raft node for a new stream instead.
        """
        last = self._waiting[-1].index if self._waiting else self._machine.applied_index
        if message.first_index > last + 1:
            self.links.reopen("raft-node")
            return
        first = message.first_index
        self._waiting += [
            Entry(term, index, data, kind)
            for index, (term, kind, data) in enumerate(
                zip(message.terms, message.types, message.datas, strict=True), start=first
            )
            if index > last
        ]

    @handles(Prune)
    def prune(self, message: Prune) -> None:
        """Queue one step of deleting compacted history, to run after the waiting entries."""
        self._maintenance.pending_prune = message

    @handles(Vacuum)
    def vacuum(self, message: Vacuum) -> None:
        """Queue one step of defragmentation, to run after the waiting entries."""
        self._maintenance.pending_vacuum = message

    @handles(Checkpointed)
    def checkpointed(self, message: Checkpointed) -> None:
        """Record a finished checkpoint, after which a long SQLite WAL may be reset."""
        self._maintenance.checkpointed(message.bytes_left)
        self._maintenance.between_transactions()

    @handles(Flush)
    def flush(self, _: Flush) -> None:
        """Apply the Raft log entries received since the last Flush, then run maintenance."""
        self._apply_waiting()
        maintenance = self._maintenance
        if maintenance.pending_prune is not None:
            maintenance.prune()
        maintenance.between_transactions()
        if maintenance.compactor_is_new:
            maintenance.update_new_compactor()

    @handles(Tick)
    def tick(self, message: Tick) -> None:
        """Report progress and update metrics, even if no more entries arrive."""
        self._maintenance.tick()
        self._maintenance.report_wal_size(message.now)
        self._times.count()
        for slot, count in enumerate(self._machine.v2_counts, ApplierMetric.V2_COUNTS):
            self.metric(slot, count)
        self._publisher.report_applied_index(self._applied_index)
        self._disk.tick(self._store, entries_waiting=bool(self._waiting))

    # --- transactions -----------------------------------------------------------------------------

    def _apply_waiting(self) -> None:
        """Execute and commit the waiting entries, in as many transactions as they need."""
        while self._waiting and self._disk.may_begin(self._store, self._waiting):
            self._apply_transaction()
            if self._waiting:
                self._maintenance.between_transactions()

    def _apply_transaction(self) -> None:
        """Execute the first of the waiting entries in one transaction, and commit it."""
        entries, machine = self._waiting, self._machine
        started = time.monotonic_ns()
        compact_revision = machine.compact_revision
        try:
            failpoints.hit("beforeStartDBTxn")
            self._store.begin()
            failpoints.hit("afterStartDBTxn")
            batches, conf_changed, done = self._execute_entries(self._disk.fitting(entries))
            machine.flush()
        except DISK_ERRORS as error:
            self._retry_if_disk_full(error)
            return
        entries, self._waiting = entries[:done], entries[done:]
        requests = sum(len(batch[2]) for own in batches.values() for batch in own)
        facts = machine.take_lease_facts()
        took_ns = time.monotonic_ns() - started
        self._times.took(took_ns, machine.counts.refused)
        machine.counts.refused = b""
        self._commit(
            OpenTransaction(
                entries, batches, requests, conf_changed, compact_revision, took_ns, facts
            )
        )

    def _execute_entries(self, entries: list[Entry]) -> tuple[dict[str, list[Any]], bool, int]:
        """Execute entries in order, stopping early at APPLY_SECONDS_MAX or LARGE_BYTES_MAX.

        Returns the results by gateway, whether the configuration changed, and the number of entries
        executed.
        """
        machine, sessions = self._machine, self._publisher.sessions
        batches: dict[str, list[Any]] = {}
        conf_changed = False
        large_bytes = 0
        end = time.monotonic() + APPLY_SECONDS_MAX
        for done, entry in enumerate(entries):
            if done and (large_bytes > LARGE_BYTES_MAX or time.monotonic() >= end):
                return batches, conf_changed, done
            if entry.type != EntryType.NORMAL:
                failpoints.hit("beforeApplyOneConfChange")
                self._execute_conf_change(entry)
                conf_changed = True
                continue
            failpoints.hit("beforeApplyOneEntryNormal")
            applied = machine.apply(entry.index, entry.term, entry.data)
            self._uncounted_requests += len(applied.results)
            large_bytes += machine.large_bytes
            gateway = sessions.get(applied.session)
            if gateway is not None:
                batches.setdefault(gateway, []).append(
                    [applied.session, applied.first_id, applied.results]
                )
        return batches, conf_changed, len(entries)

    def _execute_conf_change(self, entry: Entry) -> None:
        change = decode(entry.type, entry.data)
        self._machine.apply_conf_change(
            entry.index,
            entry.term,
            next_conf_state(self._machine.conf_state, change),
            decode_member_change(change.context),
        )

    def _commit(self, transaction: OpenTransaction) -> None:
        """Commit the open transaction, and then publish it."""
        began = time.monotonic_ns()
        try:
            failpoints.hit("beforeCommit")
            self._store.commit()
            failpoints.hit("afterCommit")
        except DISK_ERRORS as error:
            self._retry_if_disk_full(error)
            self._waiting = transaction.entries + self._waiting
            return
        self._applied_index = self._machine.applied_index
        self._disk.committed(self._store)
        transaction.took_ns += time.monotonic_ns() - began
        self._publish(transaction)

    def _publish(self, transaction: OpenTransaction) -> None:
        """Send the results of a committed transaction first, and then do the bookkeeping."""
        machine, publisher = self._machine, self._publisher
        publisher.send_results(machine, transaction)
        publisher.publish_counters(machine)
        self._disk.publish()
        self._shared.requests += self._uncounted_requests
        self._uncounted_requests = 0
        publisher.record_commit(self._applied_index, transaction)
        if machine.compact_revision != transaction.compact_revision:
            self._maintenance.schedule_pruning()
        self._maintenance.report_wal_size(time.monotonic())

    def _retry_if_disk_full(self, error: Exception) -> None:
        """Roll back and schedule a retry if the disk is full; otherwise raise `error` again.

        Nothing has been committed or answered at this point.
        """
        if not self._store.lacks_space(error):
            raise error
        self._roll_back()
        self._disk.schedule_retry(self._store, error)

    def _roll_back(self) -> None:
        """Discard everything since the last COMMIT, in SQLite and in the state machine."""
        self._times.forget()
        self._store.rollback()
        self._machine.reload()

    def _begin_operations(self, ops: bytes) -> None:
        """Record the kinds of request that are about to execute, for tracing and timing."""
        self._record_operations(operations_of(ops))
        self._times.begins(ops)

    def _record_operations(self, bits: int) -> None:
        """Record in shared memory which kinds of operation are running, as Operation bits.

        The flight recorder, the actor's ring buffer of recent activity, reads the bits after the
        Flush.
        """
        self._shm_slots[self._block + Cell.OPERATIONS] |= bits

    # --- opening and replacing the database -------------------------------------------------------

    @handles(InstallSnapshot)
    def install_snapshot(self, message: InstallSnapshot) -> None:
        """Switch to a received snapshot, unless the database has already reached its index.

        The raft node has already recorded the snapshot in the Raft log. If the member dies during
        the switch, it therefore repeats the installation on every restart, until the CURRENT file
        names the new database.
        """
        if message.index <= self._applied_index:
            return
        self.log.info(
            "applying snapshot",
            current_applied_index=self._applied_index,
            incoming_leader_snapshot_index=message.index,
            incoming_leader_snapshot_term=message.term,
        )
        # No waiting entry is needed any more. Each is either covered by the snapshot, discarded by
        # Raft, or going to be sent again.
        self._waiting.clear()
        failpoints.hit("applyBeforeOpenSnapshot")
        self.metric(ApplierMetric.INSTALLING, 1)
        store = self._open_snapshot(message.term, message.index)
        failpoints.hit("applyAfterOpenSnapshot")
        self._store.abandon()
        self._store = store
        self._load_machine()
        self.metric(ApplierMetric.INSTALLING, 0)
        self.count(ApplierMetric.INSTALLS)
        self._publish_loaded_state()
        self._publish_generation()
        self._publisher.snapshot_installed(self._machine)
        self._maintenance.schedule_pruning()
        self.log.info("applied snapshot", applied_index=self._applied_index)

    def _open_snapshot(self, term: int, index: int) -> SqliteStore:
        """Open a received snapshot and make it the current database. Waits on a full disk."""

        def switch() -> SqliteStore:
            connection = open_installed(self._directory, term, index)
            set_current(self._directory, snapshot_name(term, index))
            return self._store_class(connection)

        return retry_while_disk_full(switch, self._disk.free_or_sleep)

    def _open_rewritten(self) -> None:
        """Switch to the file that a rewrite has made current. It holds the same state."""
        self._store.abandon()
        self._store = self._store_class(
            retry_while_disk_full(partial(open_writer, self._directory), self._disk.free_or_sleep)
        )
        self._load_machine()
        self._publish_generation()  # before any commit that the old file lacks

    def _load_machine(self) -> None:
        """Build the state machine on top of the store that has just been opened."""
        self._machine = Machine(self._store, self._begin_operations, self.note_progress)
        self._applied_index = self._machine.applied_index
        self._maintenance.attach(self._store, self._machine)

    def _publish_loaded_state(self) -> None:
        self._publisher.publish_counters(self._machine)
        self._publisher.publish_state(self._machine)
        self._maintenance.publish_pruned_revision()

    def _publish_generation(self) -> None:
        """Publish which database file is current, so that readers switch to it."""
        _, index = parse_file_name(generation(self._directory))
        self._shared.generation = index


def main(context: ActorContext) -> None:
    """Run the applier of one member."""
    run(Applier, context)
