"""What the raft core asks for (its Ready), carried out: the log, what may leave, who is told.

The log is written before anything leaves, and synced before anything that depends on it does
(raft's AsyncStorageWrites): the only voter syncs inline, one record and one fdatasync for all
proposals of a batch; with other voters a thread syncs, while MsgApp is under way already and
heartbeats go on.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from trouped.actors.messages import (
    Durable,
    LeaderIs,
    PeerMessages,
    PeersChanged,
    ReadStates,
    SendSnapshot,
)
from trouped.actors.peering.admission import Admission
from trouped.actors.raft_node.apply_queue import ApplyQueue
from trouped.actors.raft_node.batching.client_activity import Clients
from trouped.actors.raft_node.batching.outbox import Outbox
from trouped.actors.raft_node.batching.preferred_quorum import Quorum
from trouped.actors.raft_node.batching.rounds import RequestBatcher
from trouped.actors.raft_node.conf_changes import ChangesTaken
from trouped.actors.raft_node.core import make_core
from trouped.actors.raft_node.elections import Elections
from trouped.actors.raft_node.leader_lease import LeaderLease
from trouped.actors.raft_node.log import FAST_SYNC_NS, Fsyncs, RaftLog
from trouped.actors.raft_node.recovery import recover
from trouped.actors.raft_node.reject_log import Refusals
from trouped.actors.raft_node.roles import RoleStatus
from trouped.actors.raft_node.snapshot_sends import Transfers
from trouped.actors.runtime.base import Actor
from trouped.actors.runtime.cpu_pressure import CpuWait
from trouped.actors.runtime.disk_reserve import LogSpace
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.layout import Histogram, RaftMetric
from trouped.actors.shared.peer_status import PeerStatus
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.actors.shared.transport_state import TransportState
from trouped.actors.wire import WATCHED_REQUESTS_MAX
from trouped.raft.errors import ProposalDroppedError, StepPeerNotFoundError
from trouped.raft.messages import (
    Message,
    MsgSnap,
    MsgStorageAppend,
    MsgStorageApply,
)
from trouped.raft.raw_node import Ready
from trouped.raft.size import payload_size
from trouped.raft.state import Entry, EntryType
from trouped.transport.local.context import ActorContext

if TYPE_CHECKING:
    from trouped.actors.raft_node.peer_connections import Direct

ADMISSION_SECONDS: Final = 0.02
WATCHED_SYNC_NS: Final = 250_000  # the applier watches for longer than that


class ReadyActor(Actor):
    """See the module docstring. What comes in by the mailbox is its subclass's, the raft node's."""

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        config = context.config
        self._tick_length = config.heartbeat_interval_ms / 1000
        self._election_timeout = config.election_timeout_ms / 1000
        self._next_tick = time.monotonic() + self._tick_length
        self._shared = RaftStateWriter(self.shm)
        self._applier = ApplierState(self.shm)
        self._transport = TransportState(self.shm)
        self._granting = LeaderLease(self._election_timeout, self._tick_length)
        timeouts = (self._tick_length, self._election_timeout)
        self._words_of_role = RoleStatus(self._shared, self.count, self.log, *timeouts)
        self._peers = PeerStatus(self.shm)
        self._requests = 0
        self._clients = Clients(self.shm)
        self._refusals = Refusals(self.log, self.count)
        self._chance = random.SystemRandom()
        self._early_durable: Durable | None = None
        self._term_first_index = 0
        self._transport_is_new = False
        self._direct: Direct | None = None
        self._sole_voter = False
        self._shared.sole_voter = 0

    # --- starting ---------------------------------------------------------------------------------

    def on_start(self) -> None:
        """Replay the log and build the core from it. Runs on the actor's thread."""
        config = self.context.config
        resume_at = self._shared.wal_resume_at
        recovered = recover(self.context, self.log, resume_at)
        self._id = recovered.member_id
        self._cluster_id = recovered.cluster_id
        self._applied_index = recovered.applied_index
        self._conf_state = recovered.conf_state
        self._log = RaftLog(
            recovered,
            snapshot_count=config.snapshot_count,
            catchup=config.snapshot_catchup_entries,
            max_wals=config.max_wals,
            out_of_space=LogSpace(self._shared, self.note_progress, self.log),
            watch=lambda descriptor: self.actor_inbox.watch(descriptor, self._synced),
            syncs=Fsyncs(self.shm, self.name, self.observer),
            writes=Histogram(self.shm, self.name, RaftMetric.WAL_WRITE),
            syncing=self._note_syncing,
        )
        self._storage = self._log.storage
        # An entry for each founder, none for who joins: a lone founder has nobody to ask.
        asks = recovered.is_first and self._storage.last_index() != 1
        self._admission = Admission(
            self._id,
            lambda: self._transport.standing,
            asks=asks and not config.unsafe_rejoin,
        )
        self._feed = ApplyQueue(self._storage, partial(self.send, "applier"), self._applier_open)
        self._term = self._storage.initial_state()[0].term
        self._feed.may_apply = recovered.applied_index
        self._node = node = make_core(
            self._id,
            self._storage,
            recovered.applied_index,
            election_ticks=round(self._election_timeout / self._tick_length),
            pre_vote=config.pre_vote,
            rng=self._chance.randrange,
        )
        self._transfers = Transfers(node, self._send_snapshot, self.log)
        self._outbox = Outbox(self._send_peers, Quorum(node, self._id), self._tick_length)
        taken = ChangesTaken(node, self.context, self._peers)
        self._intake = RequestBatcher(
            node, self._outbox, self._step, self._feed.remind, CpuWait(), taken
        )
        self._shared.member_id = self._id
        self._shared.cluster_id = self._cluster_id
        self.metric(RaftMetric.SNAPSHOT_INDEX, self._log.snapshot_index)
        self._elections = Elections(
            self._node,
            licence_seconds=self._words_of_role.take_licence(self._term),
            fast_forward=config.initial_election_tick_advance,
            heartbeat_interval=self._tick_length,
            election_timeout=self._election_timeout,
            round_trip=lambda: self._peers.longest_round_trip() + self._log.sync_ns / 1e9,
        )
        self._elections.alone(self._conf_state.voters)
        self._advance()

    # --- what the core asks for -------------------------------------------------------------------

    def _advance(self) -> None:
        """Carry out what the core asks for, until it asks for nothing more."""
        node = self._node
        while node.has_ready():
            ready = node.ready()
            append: MsgStorageAppend | None = None
            for order in ready.messages:
                if type(order) is MsgStorageAppend:
                    append = order
                elif type(order) is MsgStorageApply:
                    self._feed.allow(order)
                elif type(order) is MsgSnap:
                    self._transfers.begin(order)
                else:
                    self._outbox.add(order)  # type: ignore[arg-type]
            self._note_term(ready)
            if append is not None:
                final = self._log.commits_change(append.hard_state)
                self._store(append, must_sync=ready.must_sync or final)
            self._note_roles(ready)
            for state in ready.read_states:
                self._answer_reads(state.context, state.index)

    def _answer_reads(self, context: bytes, index: int) -> None:
        grant = self._granting.answered(context, self._term, self._term_first_index)
        if grant is not None:
            if self._node.is_leader:
                self._send_grant(grant)
            return
        for gateway, read_id in self._intake.reads.answered(context).items():
            self.send(gateway, ReadStates(read_id, index))
            self.count(RaftMetric.READ_INDEXES)

    def _step(self, received: Message) -> None:
        try:
            self._node.step(received)
        except ProposalDroppedError:  # its gateway proposes again
            self.count(RaftMetric.PROPOSALS_FAILED)
        except StepPeerNotFoundError:  # a member that was removed, or is not added here yet
            self._refusals.note(received.from_, "not in the configuration")

    # --- the log ----------------------------------------------------------------------------------

    def _store(self, order: MsgStorageAppend, *, must_sync: bool) -> None:
        """Write; sync here or on the thread; let out what depends on it, in order."""
        log, entries = self._log, order.entries
        if order.snapshot is not None:
            self._install(order)
        for entry in entries:
            if entry.type != EntryType.NORMAL:
                self._sole_voter = False
                self._shared.sole_voter = 0
        log.write(entries, order.hard_state, now=must_sync)
        if not must_sync:
            if log.settled:
                self._let_out(order.responses)
            else:
                log.wait_in_line(order.responses)
            return
        alone = self._conf_state.voters == (self._id,)
        # A follower whose disk is fast saves the way to the thread and back; a sync that turns out
        # slow holds it up once, which no leader minds.
        fast = not self._node.is_leader and log.sync_ns < FAST_SYNC_NS
        if not (log.settled and (alone or fast)):
            if self._node.is_leader:
                self._send_outbox()  # first: what is written may leave, and others take longer
            # While others are asked, for a lone client: with many, all processors are busy anyway.
            if len(entries) == 1 and 0 < self._requests <= WATCHED_REQUESTS_MAX:
                self._send_ahead(entries)
            log.sync_behind(order.responses)  # last: its thread could only wait for the GIL
            self._count_written(entries)
            return
        if self._sole_voter:
            self._send_ahead(entries)
        else:
            self._send_outbox()
        log.sync()
        if self._sole_voter and entries:
            # Durable at the only voter is committed; the applier may be looking for it.
            self._shared.committed_index = entries[-1].index
        self._let_out(order.responses)
        self._count_written(entries)

    def _count_written(self, entries: Sequence[Entry]) -> None:
        if entries:
            self.count(RaftMetric.WAL_ENTRIES, len(entries))
            self._shared.wal_bytes += payload_size(entries)
            self.metric(RaftMetric.LAST_INDEX, entries[-1].index)

    def _note_syncing(self, since_ns: int) -> None:
        self._shared.sync_since_ns = since_ns

    def _synced(self) -> None:
        """The sync thread has finished something; a Flush follows."""
        self._let_out(self._log.synced())

    def _let_out(self, responses: Any) -> None:
        for response in responses:
            if response.to == self._id:
                self._node.step(response)
            else:
                self._outbox.add(response)

    def _install(self, order: MsgStorageAppend) -> None:
        assert order.snapshot is not None
        metadata = order.snapshot.metadata
        self._log.install(order.snapshot)
        self._conf_state = metadata.conf_state
        self._applied_index = metadata.index
        self._early_durable = None
        self.metric(RaftMetric.SNAPSHOT_INDEX, metadata.index)
        self.log.info("installed a snapshot of the leader", index=metadata.index)
        self._send_transport(PeersChanged(metadata.index), 0)

    def _send_ahead(self, entries: Sequence[Entry]) -> None:
        """Let an idle applier carry out what is being made durable: the two take equally long.

        Only a leader's, whose entries nobody replaces while it leads; an only voter's nobody does.
        And only when the applier has nothing else to do: a batch it holds open would make others
        wait.
        """
        if (
            self._node.is_leader
            and self._feed.idle
            and entries
            and entries[0].index == self._feed.sent_index + 1
            and self._applier_open()
        ):
            self._feed.send_entries(entries, contested=not self._sole_voter)

    # --- what the board and others are told -------------------------------------------------------

    def _note_term(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self._term = ready.hard_state.term
            self._shared.term = ready.hard_state.term
            self._shared.committed_index = ready.hard_state.commit
        if ready.soft_state is not None and self._node.is_leader:
            term = self._node.raft.term
            own = (entry.index for entry in ready.entries if entry.term == term)
            self._term_first_index = next(own, self._term_first_index)

    def _note_roles(self, ready: Ready) -> None:
        """Tell who leads: gateways read it on the board, and propose again to a new one."""
        if ready.soft_state is None:
            return
        leader = ready.soft_state.lead
        if leader:
            self.count(RaftMetric.LEADER_CHANGES)
        self._words_of_role.tell(self._node)
        if self._node.is_leader:
            self._renew_grant(time.monotonic())
        else:
            self._feed.take_back()
            self._outbox.forget()
            self._sole_voter = False
            self._shared.sole_voter = 0
            self._send_grant(self._granting.ended(self._term))
        for name in self.shm.names:
            if name.startswith("gateway-") and self.links.is_open(name):
                self.send(name, LeaderIs(leader, self._term), 0)

    def _renew_grant(self, now: float) -> None:
        if self._node.is_leader:
            self._node.read_index(self._granting.ask(now))

    def _send_grant(self, grant: Any) -> None:
        for receiver in ("lessor", "compactor"):
            if self.links.is_open(receiver):
                self.send(receiver, grant)

    def _applier_open(self) -> bool:
        return self.links.is_open("applier")

    def _send_transport(self, order: PeerMessages | PeersChanged, items: int) -> bool:
        return self.links.is_open("transport") and self.send("transport", order, items)

    def _send_peers(self, order: PeerMessages, _: int) -> bool:
        """Send by this actor's own connections (direct.py); where it has none, by the transport."""
        if self._direct is not None:
            sent, order = self._direct.send(order)
            if sent.to:
                self.links.note_sent("transport", sent, len(sent.to))
            if not order.to:
                return True
        return self._send_transport(order, len(order.to))

    def _send_outbox(self) -> None:
        dropped, again = self._outbox.flush(time.monotonic())
        for member in dropped:
            if self._direct is None or not self._direct.reaches(member):
                self._node.report_unreachable(member)
        self.actor_inbox.wake_at(again)

    def _send_snapshot(self, order: SendSnapshot) -> bool:
        return self.links.is_open("snapshotter") and self.send("snapshotter", order)
