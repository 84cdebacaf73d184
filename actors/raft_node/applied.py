"""Reacts to the applier's progress by applying configuration changes and compacting the Raft log.

A configuration change takes effect in the Raft core only after the applier has committed it to the
database. The Raft log is compacted only up to an index that the database holds durably.
"""

from __future__ import annotations

import time

from trouped.actors.messages import Durable
from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.peering.admission import Admission
from trouped.actors.raft_node.log import RaftLog
from trouped.actors.raft_node.peer_sender import PeerSender
from trouped.actors.raft_node.recovery import Recovered
from trouped.actors.raft_node.snapshot_sends import SnapshotSends
from trouped.actors.raft_node.sole_voter import SoleVoter
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.raft.conf_change import decode, removes
from trouped.raft.raw_node import RawNode
from trouped.raft.size import NO_LIMIT
from trouped.raft.state import SnapshotMetadata


class AppliedProgress:
    """The raft node's view of the applied index, and of the configuration at that index."""

    def __init__(
        self,
        actor: Actor,
        recovered: Recovered,
        *,
        node: RawNode,
        log: RaftLog,
        sender: PeerSender,
        snapshot_sends: SnapshotSends,
        sole_voter: SoleVoter,
        admission: Admission,
    ) -> None:
        self._actor = actor
        self._node = node
        self._log = log
        self._sender = sender
        self._snapshot_sends = snapshot_sends
        self._sole_voter = sole_voter
        self._admission = admission
        self._shared = RaftStateWriter(actor.shm)
        self._applier = ApplierState(actor.shm)
        self.index = recovered.applied_index
        self.conf_state = recovered.conf_state
        self._early_durable: Durable | None = None  # a Durable for an index not yet seen applied

    def advance_to(self, index: int) -> None:
        """Record a new applied index, and put the configuration changes up to it into effect."""
        # While a snapshot is pending, the core already has the snapshot's configuration, which
        # includes every earlier change.
        if index <= self.index or self._node.raft.log.unstable.snapshot is not None:
            return
        conf_indexes = self._log.conf_indexes
        while conf_indexes and conf_indexes[0] <= index:
            self._apply_conf_change(conf_indexes.popleft())
        self.index = index
        early = self._early_durable
        if early is not None and early.applied_index <= index:
            self._early_durable = None
            self.database_durable(early)

    def _apply_conf_change(self, index: int) -> None:
        (entry,) = self._log.storage.entries(index, index + 1, NO_LIMIT)
        change = decode(entry.type, entry.data)
        self.conf_state = self._node.apply_conf_change(change)
        self._log.conf_applied(index, self.conf_state)
        self._sender.membership_changed(index)
        self._sole_voter.deactivate()
        if removes(change, self._node.raft.id):
            self._admission.removed(time.monotonic())

    def database_durable(self, message: Durable) -> None:
        """Record that the database is durable up to an index, and compact the Raft log if due."""
        actor, log = self._actor, self._log
        if message.applied_index > self.index:
            self._early_durable = message
        elif message.applied_index > self._node.raft.log.applied:
            # An earlier incarnation of the raft node sent these entries to the applier. The new
            # core still needs them to advance its own applied index, so they are compacted only
            # after a later checkpoint.
            return
        elif log.cover(message, self._applier.requests, self._snapshot_sends.kept_from):
            actor.metric(RaftMetric.SNAPSHOT_INDEX, log.snapshot_index)
            self._shared.wal_resume_at = log.wal.resume_at
            actor.log.info("saved snapshot to disk", snapshot_index=log.snapshot_index)
            actor.log.info("compacted Raft logs", compact_index=log.storage.first_index() - 1)

    def snapshot_installed(self, metadata: SnapshotMetadata) -> None:
        """Jump to the index and configuration of a snapshot that the Raft log has recorded."""
        self.conf_state = metadata.conf_state
        self.index = metadata.index
        self._early_durable = None
        self._actor.metric(RaftMetric.SNAPSHOT_INDEX, metadata.index)
        self._actor.log.info("installed a snapshot of the leader", index=metadata.index)
        self._sender.membership_changed(metadata.index)
