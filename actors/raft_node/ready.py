"""Processes the output of the Raft core.

The core performs no I/O. It returns a Ready, which lists what to append, apply and send, and this
module hands each item to the component that performs it. Messages for peers are only queued here.
log_writer.py decides the order of writes, syncs and sends.
"""

from __future__ import annotations

from trouped.actors.messages import ReadStates
from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.raft_node.apply_queue import ApplyQueue
from trouped.actors.raft_node.batching.client_activity import ClientActivity
from trouped.actors.raft_node.batching.reads import PendingReads
from trouped.actors.raft_node.leadership import Leadership
from trouped.actors.raft_node.log import RaftLog
from trouped.actors.raft_node.log_writer import LogWriter
from trouped.actors.raft_node.snapshot_sends import SnapshotSends
from trouped.actors.raft_node.sole_voter import SoleVoter
from trouped.actors.runtime.base import Actor
from trouped.raft.messages import MsgSnap, MsgStorageAppend, MsgStorageApply, PeerMessage
from trouped.raft.raw_node import RawNode


class ReadyProcessor:
    """Carries out each Ready, the Raft core's list of what to append, apply and send.

    New entries go to the log writer, and committed entries to the applier's queue. Messages for
    peers are queued for sending, and confirmed read indexes are sent to the gateways.
    """

    def __init__(
        self,
        actor: Actor,
        *,
        node: RawNode,
        log: RaftLog,
        writer: LogWriter,
        apply_queue: ApplyQueue,
        outbox: list[PeerMessage],
        snapshot_sends: SnapshotSends,
        reads: PendingReads,
        clients: ClientActivity,
        leadership: Leadership,
        sole_voter: SoleVoter,
    ) -> None:
        self._actor = actor
        self._node = node
        self._log = log
        self._writer = writer
        self._apply_queue = apply_queue
        self._outbox = outbox
        self._snapshot_sends = snapshot_sends
        self._reads = reads
        self._clients = clients
        self._leadership = leadership
        self._sole_voter = sole_voter

    def process(self) -> bool:
        """Process the core's next Ready. Return False if the core has no output."""
        node = self._node
        if not node.has_ready():
            return False
        ready = node.ready()
        append: MsgStorageAppend | None = None
        for message in ready.messages:
            if type(message) is MsgStorageAppend:
                append = message
            elif type(message) is MsgStorageApply:
                self._apply_queue.allow(message)
                if self._clients.awaits(message.entries):
                    self._apply_queue.awaited(message.entries[-1].index)
            elif type(message) is MsgSnap:
                self._snapshot_sends.begin(message)
            else:
                self._outbox.append(message)  # type: ignore[arg-type]
        self._leadership.publish_term(ready)
        if append is not None:
            commits_conf_change = self._log.commits_change(append.hard_state)
            self._writer.store(append, must_sync=ready.must_sync or commits_conf_change)
        if ready.soft_state is not None:
            self._role_changed(ready.soft_state.lead)
        for state in ready.read_states:
            self._answer_reads(state.context, state.index)
        return True

    def _role_changed(self, leader: int) -> None:
        self._leadership.publish_role(leader)
        if not self._node.is_leader:
            self._sole_voter.deactivate()
        self._leadership.announce_leader(leader)

    def _answer_reads(self, context: bytes, index: int) -> None:
        if self._leadership.confirm_lease(context):
            return
        self._apply_queue.awaited(index)
        for gateway, read_id in self._reads.answered(context).items():
            self._actor.send(gateway, ReadStates(read_id, index))
            self._actor.count(RaftMetric.READ_INDEXES)
