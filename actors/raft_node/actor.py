"""The raft node: the actor that runs consensus and writes the Raft log.

Owns      the Raft core, the Raft log on disk and its recent entries in memory (log.py), and direct
          connections to the raft nodes of other members (peer_connections.py).
Receives  Propose, ProposeChange, ReadIndex and TransferLeader from gateways; AppliedTo from the
          applier; Durable, SnapshotStatus and SnapshotReceived from the snapshotter; PeerReceived,
          PeerLinks and PeerPlaces from the transport; Propose from the lessor and the compactor;
          Flush, Tick.
Sends     Apply and InstallSnapshot to the applier (apply_queue.py); ReadStates and LeaderIs to
          gateways; Grant to the lessor and the compactor; SendSnapshot to the snapshotter;
          PeerMessages and PeersChanged to the transport.
Crashes   on a failed sync (the page cache cannot be trusted after one), on a Raft log that ends
          before the database's applied index, and on any other message.

This module builds the components and feeds messages and time into the core. ready.py processes the
core's output. Most handlers only queue work: `flush` does it once per batch of messages.
"""

from __future__ import annotations

import random
import time
from functools import partial
from math import inf
from typing import Any, Final

import pykka
from pykka._envelope import Envelope

from trouped.actors.messages import (
    AppliedTo,
    Durable,
    PeerLinks,
    PeerPlaces,
    PeerReceived,
    Propose,
    ProposeChange,
    ReadIndex,
    SendSnapshot,
    SnapshotReceived,
    SnapshotStatus,
    TransferLeader,
)
from trouped.actors.metrics.layout import Histogram, RaftMetric
from trouped.actors.peering.admission import Admission
from trouped.actors.peering.codec import decode_peer
from trouped.actors.raft_node.applied import AppliedProgress
from trouped.actors.raft_node.apply_queue import ApplyQueue
from trouped.actors.raft_node.batching.client_activity import CONTEXT, ClientActivity
from trouped.actors.raft_node.batching.replication import Replicator
from trouped.actors.raft_node.batching.rounds import RequestBatcher
from trouped.actors.raft_node.conf_changes import ConfChangeFilter
from trouped.actors.raft_node.core import make_core
from trouped.actors.raft_node.elections import Elections, Leave
from trouped.actors.raft_node.leadership import Leadership
from trouped.actors.raft_node.log import BACKLOG_BYTES_MAX, RaftLog, SyncHistogram
from trouped.actors.raft_node.log_writer import LogWriter
from trouped.actors.raft_node.peer_receiver import PeerReceiver
from trouped.actors.raft_node.peer_sender import PeerSender
from trouped.actors.raft_node.ready import ReadyProcessor
from trouped.actors.raft_node.recovery import Recovered, check_not_rolled_back, recover
from trouped.actors.raft_node.reject_log import RejectLog
from trouped.actors.raft_node.roles import describe
from trouped.actors.raft_node.snapshot_sends import SnapshotSends
from trouped.actors.raft_node.sole_voter import SoleVoter
from trouped.actors.raft_node.stalls import Stalls
from trouped.actors.runtime.base import Actor, handles, run
from trouped.actors.runtime.disk_reserve import LogSpace
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.peer_status import PeerStatus
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.actors.shared.transport_state import TransportState
from trouped.raft.election_timer import ElectionTimer
from trouped.raft.errors import InvariantError, ProposalDroppedError, StepPeerNotFoundError
from trouped.raft.messages import (
    Message,
    MsgApp,
    MsgAppResp,
    MsgHeartbeatResp,
    MsgProp,
    MsgReadIndex,
    PeerMessage,
)
from trouped.raft.state import Entry, EntryType
from trouped.transport.local.context import ActorContext
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.local.streams import Welcome

ADMISSION_SECONDS: Final = 0.02
"""How often a starting member checks whether its peers have admitted it."""


class RaftNode(Actor):
    """The actor that drives the Raft core with proposals, peer messages and ticks."""

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        config = context.config
        self._tick_length = config.heartbeat_interval_ms / 1000
        self._election_timeout = config.election_timeout_ms / 1000
        self._next_tick = time.monotonic() + self._tick_length
        self._shared = RaftStateWriter(self.shm)
        self._applier = ApplierState(self.shm)
        self._transport = TransportState(self.shm)
        self._peers = PeerStatus(self.shm)
        self._clients = ClientActivity(self.shm)
        self._reject_log = RejectLog(self.log, self.count)
        self._random = random.SystemRandom()
        self._transport_is_new = False
        self._refuses_entries = False
        self._sole_voter = SoleVoter(self._shared)

    # --- startup ---------------------------------------------------------------------------------

    def on_start(self) -> None:
        """Replay the Raft log, and build the core from it. Runs on the actor's thread."""
        config = self.context.config
        recovered = recover(self.context, self.log, self._shared.wal_resume_at)
        self._id = recovered.member_id
        self._cluster_id = recovered.cluster_id
        self._log = self._open_log(recovered)
        self._storage = self._log.storage
        # A new Raft log has one entry per initial member, and none if the member is joining. With
        # exactly one entry there is no peer to ask for admission.
        asks = recovered.is_first and self._storage.last_index() != 1
        self._admission = Admission(
            self._id,
            lambda: self._transport.standing,
            asks=asks and not config.unsafe_rejoin,
        )
        self._node = make_core(
            self._id,
            self._storage,
            recovered.applied_index,
            election_ticks=round(self._election_timeout / self._tick_length),
            pre_vote=config.pre_vote,
            rng=self._random.randrange,
        )
        self._build_components(recovered)
        self._shared.is_first = int(recovered.is_first)
        self._shared.member_id = self._id
        self._shared.cluster_id = self._cluster_id
        self.metric(RaftMetric.SNAPSHOT_INDEX, self._log.snapshot_index)
        self._elections = Elections(
            self._node,
            force_window_seconds=self._leadership.role_status.take_force_window(
                self._leadership.term
            ),
            fast_forward=config.initial_election_tick_advance,
            heartbeat_interval=self._tick_length,
            election_timeout=self._election_timeout,
            round_trip=lambda: self._peers.longest_round_trip() + self._log.sync_ns / 1e9,
        )
        self._election_timer = ElectionTimer(
            self._node,
            lambda: self._peers.answered_after(time.monotonic() - self._election_timeout),
        )
        self._stalls = Stalls(self, self._node, self._tick_length)
        self._elections.alone(self._applied.conf_state.voters)
        while self._ready.process():
            pass

    def _open_log(self, recovered: Recovered) -> RaftLog:
        config = self.context.config

        def watch(descriptor: int) -> None:
            self.actor_inbox.watch(descriptor, self._writer.sync_finished)

        def publish_sync_start(since_ns: int) -> None:
            self._shared.sync_since_ns = since_ns

        return RaftLog(
            recovered,
            snapshot_count=config.snapshot_count,
            catchup=config.snapshot_catchup_entries,
            max_wals=config.max_wals,
            out_of_space=LogSpace(self._shared, self.note_progress, self.log),
            watch=watch,
            syncs=SyncHistogram(self.shm, self.name, self.observer),
            writes=Histogram(self.shm, self.name, RaftMetric.WAL_WRITE),
            syncing=publish_sync_start,
        )

    def _build_components(self, recovered: Recovered) -> None:
        node, log, sole_voter = self._node, self._log, self._sole_voter
        self._apply_queue = apply_queue = ApplyQueue(
            self._storage, partial(self.send, "applier"), lambda: self.links.is_open("applier")
        )
        apply_queue.may_apply = recovered.applied_index
        self._receiver = PeerReceiver(self, self._id, self._reject_log, self._step_peer_messages)
        self._sender = sender = PeerSender(self, node, (self._cluster_id, self._id), self._receiver)
        self._snapshot_sends = SnapshotSends(node, self._send_snapshot, self.log)
        self._leadership = Leadership(self, node, self._tick_length, self._election_timeout)
        conf_change_filter = ConfChangeFilter(node, self.context, self._peers)
        self._replicator = Replicator(node)
        self._batcher = RequestBatcher(
            node, self._replicator, self._step, apply_queue.remind, conf_change_filter
        )
        self._applied = AppliedProgress(
            self,
            recovered,
            node=node,
            log=log,
            sender=sender,
            snapshot_sends=self._snapshot_sends,
            sole_voter=sole_voter,
            admission=self._admission,
        )
        self._writer = LogWriter(
            self,
            node=node,
            log=log,
            sender=sender,
            applied=self._applied,
            sole_voter=sole_voter,
        )
        self._ready = ReadyProcessor(
            self,
            node=node,
            log=log,
            writer=self._writer,
            apply_queue=apply_queue,
            outbox=self._writer.outbox,
            snapshot_sends=self._snapshot_sends,
            reads=self._batcher.reads,
            clients=self._clients,
            leadership=self._leadership,
            sole_voter=sole_voter,
        )

    def welcome(self, receiver: str, have: int) -> list[int]:
        """Handle a new message stream to another actor. Return [member id, cluster id] to send it.

        If the receiver is the applier, `have` is the applier's applied index, and the raft node
        resumes sending entries after that index.
        """
        if receiver == "applier":
            self._apply_queue.start(have)
            # This replaces any AppliedTo that was lost, or was sent to an earlier raft node.
            self._applied.advance_to(min(have, self._storage.last_index()))
        elif receiver == "transport":
            self._transport_is_new = True
        elif receiver == "lessor":
            # A new lessor cannot serve requests until it has a leader lease.
            self._leadership.renew_lease(time.monotonic())
        return [self._id, self._cluster_id]

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """Fail the snapshot transfers in flight, which a restarted snapshotter has lost."""
        if message.sender == "snapshotter":
            self._snapshot_sends.restart()

    # --- messages from local actors --------------------------------------------------------------

    @handles(Propose)
    def propose(self, message: Propose) -> None:
        """Queue a batch of requests, which the next Flush proposes.

        A batch without a session, such as the lessor's lease expiries, goes to the front of the
        queue.
        """
        self._batcher.proposals.add(message.batch, urgent=not message.session)
        self._clients.proposed(message.session)
        self.count(RaftMetric.REQUESTS, message.count)

    @handles(ReadIndex)
    def read_index(self, message: ReadIndex) -> None:
        """Queue a gateway's reads. The next Flush starts one ReadIndex round for all gateways."""
        self._batcher.reads.note(message.gateway, message.id)

    @handles(TransferLeader)
    def transfer_leader(self, message: TransferLeader) -> None:
        """Start a leadership transfer. The gateway sees the outcome in shared memory."""
        self._node.transfer_leader(message.to)

    @handles(ProposeChange)
    def propose_change(self, message: ProposeChange) -> None:
        """Queue a membership change. The leader decides whether it is valid (conf_changes.py)."""
        self._batcher.change(Entry(0, 0, message.data, EntryType(message.kind)))

    @handles(AppliedTo)
    def applied_to(self, message: AppliedTo) -> None:
        """Record the applier's progress.

        Applied configuration changes take effect, and flow control lets more entries be sent.
        """
        self._applied.advance_to(message.index)

    @handles(Durable)
    def durable(self, message: Durable) -> None:
        """Compact the Raft log, if due, up to an index that the database now holds durably."""
        self._applied.database_durable(message)

    # --- peers -----------------------------------------------------------------------------------

    @handles(PeerReceived)
    def peer_received(self, message: PeerReceived) -> None:
        """Decode the messages that the transport has received from peers."""
        self._receiver.relayed(message)

    def _step_peer_messages(self, messages: list[PeerMessage]) -> None:
        if not self._admission.granted():
            return
        for received in messages:
            if type(received) is MsgProp:
                self._batcher.forwarded_proposal(received)
            elif type(received) is MsgReadIndex:
                self._batcher.forwarded_read(received, time.monotonic())
            elif not (self._refuses_entries and type(received) is MsgApp):
                self._step(received)
                if type(received) is MsgAppResp:
                    self._replicator.acknowledged_entries(received.from_, time.monotonic())
                elif type(received) is MsgHeartbeatResp:
                    self._replicator.acknowledged_reads(received.from_, time.monotonic())

    def _step(self, received: Message) -> None:
        try:
            self._node.step(received)
        except ProposalDroppedError:  # its gateway will propose it again
            self.count(RaftMetric.PROPOSALS_FAILED)
        except StepPeerNotFoundError:  # the sender was removed, or its addition is not applied yet
            self._reject_log.note(received.from_, "not in the configuration")
        except InvariantError:
            check_not_rolled_back(self.context, received, self._node.raft.log.last_index())
            raise

    @handles(PeerPlaces)
    def peer_places(self, message: PeerPlaces) -> None:
        """Update the addresses at which peers can be dialled directly."""
        self._sender.set_places(message, time.monotonic())

    @handles(PeerLinks)
    def peer_links(self, message: PeerLinks) -> None:
        """Have Raft probe unreachable peers, and fail over early if the leader's process died."""
        for member in message.unreachable:
            self._sender.transport_failed(member)
        campaign_at = self._elections.lost(message.lost)
        if campaign_at is not None:
            self.actor_inbox.wake_at(campaign_at)

    def _send_snapshot(self, request: SendSnapshot) -> bool:
        return self.links.is_open("snapshotter") and self.send("snapshotter", request)

    @handles(SnapshotStatus)
    def snapshot_status(self, message: SnapshotStatus) -> None:
        """Handle the end of a snapshot transfer: replication resumes, or Raft probes the peer."""
        self._snapshot_sends.finished(message, time.monotonic())

    @handles(SnapshotReceived)
    def snapshot_received(self, message: SnapshotReceived) -> None:
        """Pass the Raft core the MsgSnap of a received snapshot, whose file is now on disk.

        The core ignores the snapshot if it is outdated.
        """
        if self._admission.granted():
            self._step(decode_peer(message.payload))

    # --- timers and shutdown ---------------------------------------------------------------------

    @handles(Tick)
    def tick(self, message: Tick) -> None:
        """Run timers, and tick Raft once per heartbeat interval. Missed ticks are not made up."""
        now = message.now
        campaign_at = self._elections.tick(now) if self._election_timer.may_campaign else None
        if now >= self._next_tick and not self._admission.granted():
            self._next_tick = now + ADMISSION_SECONDS
        elif now >= self._next_tick:
            self._next_tick = max(self._next_tick + self._tick_length, now)
            self._tick_raft(now)
        again = self._elections.may_stop(now)
        if again == 0.0:
            self.actor_inbox.put(Envelope(pykka.messages._ActorStop()))
        self.actor_inbox.wake_at(
            min(when for when in (self._next_tick, again, campaign_at) if when)
        )

    def _tick_raft(self, now: float) -> None:
        self._admission.check_removed(now)
        self._stalls.tick(self._apply_queue.may_apply, self._applier.applied_index)
        is_behind = self._stalls.is_applier_behind
        self._election_timer.tick(*self._log.sync_counts(), is_applier_behind=is_behind)
        self._refuses_entries = is_behind and self._log.memory_bytes > BACKLOG_BYTES_MAX
        self._elections.raft_ticked(self._transport.active_peers)
        self._leadership.tick(now)
        if not self._node.is_leader and self._clients.signal_due(now):
            self._node.read_index(CONTEXT)
        self._log.prepare()
        self._snapshot_sends.tick(now)
        self._reject_log.flush(now)
        self._sender.tick(now)

    def _ask_stop(self) -> dict[str, Any]:
        self.actor_inbox.put(Envelope(Leave()))
        return {}

    @handles(Leave)
    def leave(self, _: Leave) -> None:
        """Transfer leadership to the longest-connected voter, as etcd does, and then stop."""
        to = self._elections.leave(self._peers)
        if to:
            self.log.info("leadership transfer starting", **{"transferee-member-id": f"{to:x}"})
        self.actor_inbox.wake_at(time.monotonic())

    # --- the end of a batch of messages ----------------------------------------------------------

    @handles(Flush)
    def flush(self, _: Flush) -> None:
        """Do the work that the handlers have queued, now that the mailbox is empty.

        Proposals and reads go to the core, new entries are appended and synced, and committed
        entries are sent to the applier.
        """
        log = self._log
        if log.has_synced:
            self._writer.sync_finished()
        self._poll_applier()
        if not self._sole_voter.active and len(self._applied.conf_state.voters) == 1:
            self._lead_alone()
        if self._transport_is_new:
            self._transport_is_new = False
            if self._elections.connected():
                term = self._leadership.term
                self.log.info("campaigning at once: led this term a moment ago", term=term)
        self._advance_raft()
        self._writer.send_queued()
        self._send_committed_entries()
        if not log.settled and log.wake_when_synced(wanted=self._writer.is_sync_awaited()):
            self.actor_inbox.wake_at(time.monotonic())

    def _poll_applier(self) -> None:
        """Read the applied index from shared memory, and acknowledge its entries to the core."""
        index = self._applier.applied_index
        if index > self._applied.index:
            self._applied.advance_to(min(index, self._storage.last_index()))
        for response in self._apply_queue.applied(self._applied.index):
            self._node.step(response)

    def _lead_alone(self) -> None:
        """Campaign if this member is the only voter, and enable the single-member fast path."""
        applied, first_index = self._applied, self._leadership.term_first_index
        self._elections.alone(applied.conf_state.voters)
        self._sole_voter.activate_if_safe(
            self._node, self._log, applied.conf_state, applied.index, first_index
        )

    def _advance_raft(self) -> None:
        """Pass queued requests to the core and process its output, until neither has more to do.

        The output may elect this member or end a round, so that more requests can be submitted.
        """
        while True:
            now, again = time.monotonic(), inf
            if self._batcher.has_work:
                dropped, again = self._batcher.submit_pending(now)
                if dropped:
                    self.count(RaftMetric.PROPOSALS_FAILED, dropped)
            if self._node.is_leader:
                changing = bool(self._log.conf_indexes)
                again = min(again, self._replicator.send_due(now, hurry=changing))
            if not self._ready.process():
                self.actor_inbox.wake_at(again)
                return

    def _send_committed_entries(self) -> None:
        if self._apply_queue.is_drained:
            return
        # A leader never lags, because its lessor answers for the leases of the whole cluster.
        hurry = (
            self._node.is_leader or bool(self._log.conf_indexes) or self._clients.has_subscribers()
        )
        self.actor_inbox.wake_at(self._apply_queue.pull(time.monotonic(), hurry=hurry))

    def stats(self) -> dict[str, Any]:
        """Return the term, role and indexes and, on a leader, the progress of each follower."""
        return describe(self._node, self._id) | {
            "applied_index": self._applied.index,
            "sent_index": self._apply_queue.sent_index,
            "last_index": self._storage.last_index(),
            "outstanding_bytes": self._apply_queue.outstanding_bytes,
            "copies_dropped": self._batcher.copies.dropped,
        }


def main(context: ActorContext) -> None:
    """Run the raft node of one member."""
    run(RaftNode, context)
