"""Consensus and the write-ahead log.

Owns      the raft core, the log on disk and the recent log in memory (log.py); connections with
          the raft nodes of other members (direct.py).
Receives  Propose, ReadIndex and TransferLeader from gateways; AppliedTo from the applier; Durable,
          SnapshotStatus and SnapshotReceived from the snapshotter; PeerReceived, PeerLinks and
          PeerPlaces from the transport; Propose from lessor and compactor; Flush, Tick.
Sends     Apply, CommittedTo, TakeBack and InstallSnapshot to the applier (apply_queue.py); ReadStates
          and LeaderIs to gateways; Grant to lessor and compactor; SendSnapshot to the snapshotter;
          PeerMessages and PeersChanged to the transport.
Crashes   on a disk that fails to sync (the page cache can't be believed after that), on a log that
          does not reach what the database has applied, on any other message.

Here is what comes in by the mailbox, and time; ready.py carries out what the core then asks for.
"""

from __future__ import annotations

import time
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

import pykka
from pykka._envelope import Envelope

from trouped.actors.messages import (
    AppliedTo,
    Durable,
    PeerLinks,
    PeerPlaces,
    PeerReceived,
    PeersChanged,
    Propose,
    ProposeChange,
    ReadIndex,
    SnapshotReceived,
    SnapshotStatus,
    TransferLeader,
)
from trouped.actors.peering.codec import decode_peer, read_peer
from trouped.actors.raft_node.batching.client_activity import CONTEXT
from trouped.actors.raft_node.elections import Leave
from trouped.actors.raft_node.ready import ReadyActor
from trouped.actors.raft_node.roles import describe
from trouped.actors.runtime.base import handles, run
from trouped.actors.shared.layout import RaftMetric
from trouped.actors.wire import WATCHED_REQUESTS_MAX
from trouped.base.actor_config import ActorConfig
from trouped.raft.conf_change import decode, removes
from trouped.raft.messages import (
    MsgProp,
    MsgReadIndex,
)
from trouped.raft.size import NO_LIMIT
from trouped.raft.state import ConfState, Entry, EntryType
from trouped.transport.local.context import ActorContext
from trouped.transport.local.log import Logger
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.local.streams import Welcome
from trouped.transport.peers.tcp.connection import Place
from trouped.transport.peers.zeromq.connection import Timing

if TYPE_CHECKING:
    from trouped.transport.peers.zeromq.tls_tunnel import Security

ADMISSION_SECONDS: Final = 0.02
WATCHED_SYNC_NS: Final = 250_000  # the applier watches for longer than that


class RaftNode(ReadyActor):
    """See the module docstring."""

    def welcome(self, receiver: str, have: int) -> list[int]:
        """A stream opens; the applier gets entries from what it has."""
        if receiver == "applier":
            self._feed.start(have)
            # What it told a raft node that has died since, or could not tell, it tells by this.
            self._note_applied(min(have, self._storage.last_index()))
        elif receiver == "transport":
            self._transport_is_new = True
        elif receiver == "lessor":
            self._renew_grant(time.monotonic())  # a new lessor serves nobody without one
        return [self._id, self._cluster_id]

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """A new snapshotter does not know of the transfers of the one before."""
        if message.sender == "snapshotter":
            self._transfers.restart()

    # --- what others ask -------------------------------------------------------------------------

    @handles(Propose)
    def propose(self, message: Propose) -> None:
        """Take one batch; all of a turn are appended at once, expiries (no session) first."""
        self._intake.proposals.add(message.batch, urgent=not message.session)
        self._clients.note(time.monotonic())
        self.count(RaftMetric.REQUESTS, message.count)
        self._requests += message.count

    @handles(ReadIndex)
    def read_index(self, message: ReadIndex) -> None:
        """Note one gateway's reads; a round for all is asked at the end of the turn."""
        self._intake.reads.note(message.gateway, message.id)
        self._clients.note(time.monotonic())

    @handles(TransferLeader)
    def transfer_leader(self, message: TransferLeader) -> None:
        """Hand leadership to a member; the board tells when it has it."""
        self._node.transfer_leader(message.to)

    @handles(ProposeChange)
    def propose_change(self, message: ProposeChange) -> None:
        """Take a change of the members; who leads decides whether it fits (conf_changes.py)."""
        self._intake.change(Entry(0, 0, message.data, EntryType(message.kind)))

    @handles(AppliedTo)
    def applied_to(self, message: AppliedTo) -> None:
        """The database has caught up: more may be sent, configuration changes take effect."""
        self._note_applied(message.index)

    def _note_applied(self, index: int) -> None:
        # With a snapshot the core has its configuration; what was changed before is part of that.
        if index <= self._applied_index or self._node.raft.log.unstable.snapshot is not None:
            return
        conf_indexes = self._log.conf_indexes
        while conf_indexes and conf_indexes[0] <= index:
            changed = conf_indexes.popleft()
            (entry,) = self._storage.entries(changed, changed + 1, NO_LIMIT)
            change = decode(entry.type, entry.data)
            self._conf_state = self._node.apply_conf_change(change)
            self._log.conf_applied(changed, self._conf_state)
            self._send_transport(PeersChanged(changed), 0)
            self._sole_voter = False
            if removes(change, self._id):
                self._admission.removed(time.monotonic())
        self._applied_index = index
        early = self._early_durable
        if early is not None and early.applied_index <= index:
            self._early_durable = None
            self.durable(early)

    @handles(Durable)
    def durable(self, message: Durable) -> None:
        """The database file covers an index: record it, and let go of log it makes needless."""
        if message.applied_index > self._applied_index:  # the applier's own word is still to come
            self._early_durable = message
        elif message.applied_index > self._node.raft.log.applied:
            # Applied by what a raft node before this one gave out: the core has to pass it first,
            # for which it needs these entries. Another checkpoint follows.
            return
        elif self._log.cover(
            message,
            self._applier.requests,
            self._transfers.kept_from,
        ):
            self.metric(RaftMetric.SNAPSHOT_INDEX, self._log.snapshot_index)
            self._shared.wal_resume_at = self._log.wal.resume_at
            self.log.info("saved snapshot to disk", snapshot_index=self._log.snapshot_index)
            self.log.info("compacted Raft logs", compact_index=self._storage.first_index() - 1)

    # --- other members ---------------------------------------------------------------------------

    @handles(PeerReceived)
    def peer_received(self, message: PeerReceived) -> None:
        """Step what other members sent; what is none of raft's is dropped and counted."""
        if not self._admission.granted():
            return
        for sender, payload in zip(message.senders, message.payloads, strict=True):
            received = read_peer(sender, self._id, payload)
            if received is None:
                self._refusals.note(sender, "no message of raft, or not its own")
                continue
            if isinstance(received, MsgProp | MsgReadIndex):
                self._intake.forwarded(received, time.monotonic())
            else:
                self._step(received)

    @handles(PeerPlaces)
    def peer_places(self, message: PeerPlaces) -> None:
        """Others can be dialled from here, or no longer."""
        from trouped.actors.raft_node.peer_connections import Direct  # not in a cluster of one

        if self._direct is None:
            self._direct = Direct(
                self,
                self.actor_inbox,
                self.shm,
                self.context.run_dir,
                (self._cluster_id, self._id),
                Timing(self._tick_length, self._election_timeout),
                cache(partial(_security, self.context.config, self.log)),
            )
        columns = (message.members, message.hosts, message.addresses, message.ports)
        places = map(Place, *columns, message.are_secure)
        self._direct.set_places(places, time.monotonic())

    def may_be_direct(self) -> bool:
        """Whether no fault is set that only the transport can carry out."""
        return self.links.faults is None and not self._transport.faults

    def received(self, sender: int, lane: int, payloads: list[bytes], size: int) -> None:
        """Handle what has come by a connection of this actor's own, as if the transport had it."""
        count = len(payloads)
        body = PeerReceived([sender] * count, [lane] * count, payloads)
        self.links.taken = ("transport", body, count, time.monotonic_ns(), 0, size)
        self.on_receive(body)

    def broken(self, member: int) -> None:
        """Messages for a member were lost."""
        self._node.report_unreachable(member)

    def knows(self, member: int) -> bool:
        """Whether somebody is a member, as far as is applied here."""
        return member in self._node.raft.tracker.progress

    @handles(PeerLinks)
    def peer_links(self, message: PeerLinks) -> None:
        """Raft probes who is unreachable; a leader whose process is gone need not be waited for."""
        for member in message.unreachable:
            if self._direct is None or not self._direct.reaches(member):
                self._node.report_unreachable(member)
        campaign_at = self._elections.lost(message.lost)
        if campaign_at is not None:
            self.actor_inbox.wake_at(campaign_at)

    @handles(SnapshotStatus)
    def snapshot_status(self, message: SnapshotStatus) -> None:
        """A transfer is over: the member goes on from there, or raft probes it again."""
        self._transfers.over(message, time.monotonic())

    @handles(SnapshotReceived)
    def snapshot_received(self, message: SnapshotReceived) -> None:
        """The leader's state is on disk here; raft decides whether it is news."""
        if self._admission.granted():
            self._step(decode_peer(message.payload))

    # --- time ------------------------------------------------------------------------------------

    @handles(Tick)
    def tick(self, message: Tick) -> None:
        """Raft's clock: one tick each heartbeat interval, none made up for after a long pause."""
        now = message.now
        self._feed.tell_late(now, self._applier.applied_index)
        campaign_at = self._elections.tick(now)
        if now >= self._next_tick and not self._admission.granted():
            self._next_tick = now + ADMISSION_SECONDS
        elif now >= self._next_tick:
            self._next_tick = max(self._next_tick + self._tick_length, now)
            self._raft_ticks(now)
        again = self._elections.may_stop(now)
        if again == 0.0:
            self.actor_inbox.put(Envelope(pykka.messages._ActorStop()))
        self.actor_inbox.wake_at(
            min(when for when in (self._next_tick, again, campaign_at) if when)
        )

    def _raft_ticks(self, now: float) -> None:
        self._admission.look(now)
        self._node.tick()
        self._elections.raft_ticked(self._transport.active_peers)
        if self._granting.due(now):
            self._renew_grant(now)
        self._words_of_role.stamp(self._node)
        self._clients.look(now)
        if not self._node.is_leader and self._clients.ask_due(now):
            self._node.read_index(CONTEXT)
        self._log.prepare()
        self._transfers.look(now)
        self._refusals.tell(now)
        if self._direct is not None:
            self._direct.tick(now)

    def _ask_stop(self) -> dict[str, Any]:
        self.actor_inbox.put(Envelope(Leave()))
        return {}

    @handles(Leave)
    def leave(self, _: Leave) -> None:
        """Hand leadership to the member connected longest, as etcd does, then stop."""
        to = self._elections.leave(self._peers)
        if to:
            self.log.info("leadership transfer starting", **{"transferee-member-id": f"{to:x}"})
        self.actor_inbox.wake_at(time.monotonic())

    # --- a turn ----------------------------------------------------------------------------------

    @handles(Flush)
    def flush(self, _: Flush) -> None:
        """Append and sync once for all that came, then hand on what is committed."""
        log, intake = self._log, self._intake
        if log.has_synced:
            self._synced()
        applied = self._applier.applied_index
        if applied > self._applied_index:
            self._note_applied(min(applied, self._storage.last_index()))
        for response in self._feed.applied(self._applied_index):
            self._node.step(response)
        if not self._sole_voter and len(self._conf_state.voters) == 1:
            self._elections.alone(self._conf_state.voters)
            self._note_sole_voter()
        if self._transport_is_new:
            self._transport_is_new = False
            if self._elections.connected():
                self.log.info("campaigning at once: led this term a moment ago", term=self._term)
        if intake.has_work:
            self._take_up()
        self._advance()
        if intake.has_work:  # raft may have a leader now, or a round may be over
            self._take_up()
            self._advance()
        self._tell_committed()
        if not self._node.is_leader:
            self._send_outbox()  # first: the leader waits for it
        self._pull()
        self._send_outbox()
        if not log.settled and log.tell_when_synced(wanted=self._waits_for_sync()):
            self.actor_inbox.wake_at(time.monotonic())
        if self._requests or not self._sole_voter:
            # A lone client of the only voter asks again as soon as it is answered.
            few = self._requests <= WATCHED_REQUESTS_MAX
            self.actor_inbox.lingers = few and self._sole_voter
            self._requests = 0

    def _waits_for_sync(self) -> bool:
        """Whether something depends on this log's sync.

        A leader that nobody has answered yet can commit nothing by it.
        """
        raft = self._node.raft
        progress = raft.tracker.progress
        own = progress.get(self._id)
        if own is None or not self._node.is_leader:
            return True
        return max([other.match for other in progress.values()]) > own.match

    def _pull(self) -> None:
        if self._feed.rests:
            return
        now = time.monotonic()
        hurry = self._node.is_leader or bool(self._log.conf_indexes) or self._clients.present(now)
        self.actor_inbox.wake_at(self._feed.pull(now, hurry=hurry))

    def _take_up(self) -> None:
        """Give raft what clients ask for; while nobody leads it waits here, if there is room."""
        dropped, again = self._intake.submit_pending(time.monotonic())
        if dropped:
            self.count(RaftMetric.PROPOSALS_FAILED, dropped)
        self.actor_inbox.wake_at(again)

    def _tell_committed(self) -> None:
        few = self._sole_voter and self._requests <= WATCHED_REQUESTS_MAX
        watched = few and self._log.sync_ns < WATCHED_SYNC_NS
        wake = self._feed.tell_committed(watched=watched)
        if wake is not None:
            self.actor_inbox.wake_at(wake)

    # --- what the board and others are told ------------------------------------------------------

    def _note_sole_voter(self) -> None:
        """Say whether a view of the database is fresh by itself (see SharedMemberStatus.is_sole_voter)."""
        sole = (
            self._node.is_leader
            # A learner may acknowledge what is not applied here yet.
            and self._conf_state == ConfState(voters=(self._id,))
            and not self._log.conf_indexes
            and self._applied_index >= self._term_first_index > 0
        )
        if sole:
            self._sole_voter = True
            self._shared.sole_voter = self._applied_index

    def stats(self) -> dict[str, Any]:
        """Return term, role, indexes and, on a leader, the progress of the others."""
        return describe(self._node, self._id) | {
            "applied_index": self._applied_index,
            "sent_index": self._feed.sent_index,
            "last_index": self._storage.last_index(),
            "outstanding_bytes": self._feed.outstanding_bytes,
            "copies_dropped": self._intake.copies.dropped,
        }


def _security(config: ActorConfig, log: Logger) -> Security:
    """Return what members show each other by TLS; runs on threads that make connections."""
    from trouped.actors.peering.tls import PeerTls

    return PeerTls(config, log)


def main(context: ActorContext) -> None:
    """Run the raft node of one member."""
    run(RaftNode, context)
