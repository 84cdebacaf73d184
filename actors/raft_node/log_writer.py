"""Makes the Raft core's appends durable, and releases the responses that depend on them.

This is the append side of etcd-io/raft's AsyncStorageWrites. Entries are written before any message
that carries them is sent. They are synced before any response that depends on them is released,
such as a vote or an acknowledgement. Responses are released in the order of their appends.

    Mode             Used                                       Why
    no sync          when only the commit index changed         Raft can learn it again
    background sync  by default                                 MsgApp and heartbeats flow meanwhile
    inline sync      by the only voter, and by a follower with  saves the hand-off to the thread
                     a fast disk, if no sync is in flight

All proposals of one batch share one record and one fdatasync (group commit).
"""

from __future__ import annotations

from collections.abc import Sequence

from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.raft_node.applied import AppliedProgress
from trouped.actors.raft_node.log import FAST_SYNC_NS, RaftLog
from trouped.actors.raft_node.peer_sender import PeerSender
from trouped.actors.raft_node.sole_voter import SoleVoter
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.raft.messages import AfterAppend, MsgStorageAppend, PeerMessage
from trouped.raft.raw_node import RawNode
from trouped.raft.size import payload_size
from trouped.raft.state import Entry, EntryType, Snapshot


class LogWriter:
    """Writes each MsgStorageAppend to the Raft log, and chooses how to sync it."""

    def __init__(
        self,
        actor: Actor,
        *,
        node: RawNode,
        log: RaftLog,
        sender: PeerSender,
        applied: AppliedProgress,
        sole_voter: SoleVoter,
    ) -> None:
        self._actor = actor
        self._node = node
        self._id = node.raft.id
        self._log = log
        self._sender = sender
        self._applied = applied
        self._sole_voter = sole_voter
        self._shared = RaftStateWriter(actor.shm)
        self.outbox: list[PeerMessage] = []
        """The messages for peers that may leave before the next sync."""

    def send_queued(self) -> None:
        """Send the messages in the outbox."""
        if self.outbox:
            self._sender.send(self.outbox)
            self.outbox.clear()

    def store(self, append: MsgStorageAppend, *, must_sync: bool) -> None:
        """Write a snapshot record, entries and hard state, and sync them if `must_sync`."""
        if append.snapshot is not None:
            self._install(append.snapshot)
        for entry in append.entries:
            if entry.type != EntryType.NORMAL:
                self._sole_voter.deactivate()
        self._log.write(append.entries, append.hard_state, now=must_sync)
        if not must_sync:
            self._skip_sync(append)
            return
        if self._may_sync_inline():
            self._sync_inline(append)
        else:
            self._sync_in_background(append)
        self._count_written(append.entries)

    def _may_sync_inline(self) -> bool:
        alone = self._applied.conf_state.voters == (self._id,)
        # If a follower's sync turns out to be slow, it blocks the follower once, which is harmless.
        fast_follower = not self._node.is_leader and self._log.sync_ns < FAST_SYNC_NS
        return self._log.settled and (alone or fast_follower)

    def _skip_sync(self, append: MsgStorageAppend) -> None:
        """Release the responses now, or queue them behind the syncs that are in flight."""
        if self._log.settled:
            self.release(append.responses)
        else:
            self._log.queue_responses(append.responses)

    def _sync_in_background(self, append: MsgStorageAppend) -> None:
        """Start the sync on the sync thread. `sync_finished` releases the responses."""
        if self._node.is_leader:
            # Send before syncing, because replication takes longer than the local sync. Entries may
            # be sent as soon as they are written.
            self.send_queued()
        # Start the sync last. Had it started earlier, its thread would only have waited for the
        # GIL.
        self._log.sync_in_background(append.responses)

    def _sync_inline(self, append: MsgStorageAppend) -> None:
        """Sync on the actor's own thread, and then release the responses."""
        self.send_queued()
        self._log.sync()
        self.release(append.responses)

    def sync_finished(self) -> None:
        """Release the responses that the sync thread has made durable."""
        self.release(self._log.synced())

    def is_sync_awaited(self) -> bool:
        """Return whether the end of the sync in flight should wake the raft node.

        A leader needs no wake-up until a follower has acknowledged entries beyond those that the
        leader has synced. Before that, the leader's own sync cannot commit anything.
        """
        progress = self._node.raft.tracker.progress
        own = progress.get(self._id)
        if own is None or not self._node.is_leader:
            return True
        return max([other.match for other in progress.values()]) > own.match

    def release(self, responses: Sequence[AfterAppend]) -> None:
        """Deliver the Raft responses that were waiting for an append to become durable.

        A response addressed to this member goes to the Raft core. A response for a peer is queued
        for sending.
        """
        for response in responses:
            if response.to == self._id:
                self._node.step(response)
            else:
                self.outbox.append(response)  # type: ignore[arg-type]

    def _install(self, snapshot: Snapshot) -> None:
        self._log.install(snapshot)
        self._applied.snapshot_installed(snapshot.metadata)

    def _count_written(self, entries: Sequence[Entry]) -> None:
        if entries:
            self._actor.count(RaftMetric.WAL_ENTRIES, len(entries))
            self._shared.wal_bytes += payload_size(entries)
            self._actor.metric(RaftMetric.LAST_INDEX, entries[-1].index)
