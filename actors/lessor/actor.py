"""The lessor actor: tracks lease expiry and, on the leader, serves the cluster's keep-alives.

Owns      the lease clocks (policy/lease_expiry.py), which hold each lease's expiry time and are
          mirrored to a file in the run directory.
Receives  Grant (the leader lease) from the raft node; LeaseFacts (committed lease changes) from the
          applier; LeaseAsk from gateways; PeerReceived (requests and responses of other lessors)
          from the transport; Flush, Tick.
Sends     Propose (expiries and checkpoints) to the raft node; LeaseTold to gateways; PeerMessages
          to the transport.
Crashes   on a message of any other type. The restarted lessor reads the leases from the database
          and, if the term is unchanged, their clocks from the file.

The *leader lease* is a short period in which this member is known to be the leader. It is unrelated
to clients' leases. The lessor is *primary* while its leader lease is valid, and only for that
lease's term. Only the primary renews and expires leases. Any other lessor forwards requests to the
leader's lessor.

LeaseFacts messages may be lost. Shared memory holds the index of the latest lease change, so the
lessor notices a gap and rereads the leases from the database. It reads a few pages at a time, and
handles its messages in between. While it lacks a change, it looks up each lease that it is asked
about, because a client may already know that the lease is revoked.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from trouped.actors.lessor.peer_messages import (
    LeasePeerError,
    LeaseRequest,
    decode_lease_peer,
    encode_lease_request,
    encode_lease_response,
)
from trouped.actors.messages import (
    Grant,
    LeaseAsk,
    LeaseFacts,
    LeaseKind,
    LeaseTold,
    PeerMessages,
    PeerReceived,
    Propose,
)
from trouped.actors.metrics.layout import LessorMetric
from trouped.actors.runtime.base import NANOSECONDS, Actor, handles
from trouped.actors.runtime.main import run
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.lease_clocks import ClockFile
from trouped.actors.shared.process_state import ProcessState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.transport_state import TransportState
from trouped.environment import env
from trouped.kv.batch import Op, encode_batch
from trouped.kv.lease_ops import LeaseEvent, encode_checkpoints, encode_expiry
from trouped.kv.store import Lease
from trouped.policy.lease_expiry import AGAIN, CHECKPOINT_NS, SECOND_NS, UNKNOWN, Clock, Lessor
from trouped.storage.db.database import exists
from trouped.storage.db.leases import LeaseReader
from trouped.transport.local.context import ActorContext
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.local.streams import Welcome
from trouped.transport.peers.lanes import Lane

EXPIRIES_SHOWN: Final = 5
LEADER_TICK_SECONDS: Final = 0.1
"""The tick interval while the member leads and a lease may soon expire."""
SOON_NS: Final = 60 * SECOND_NS
"""While nothing is due this soon, the lessor rests, and overlooks pauses of up to 1.5 s."""
STALL_NS: Final = SECOND_NS // 2
TRANSPORT_STALL_NS: Final = 5 * SECOND_NS // 4
"""A transport that has made no progress for this long is stuck. An idle one wakes every second."""
MISSED_NS: Final = SECOND_NS // 4
STEPS_PER_FLUSH: Final = 8


class LessorActor(Actor):
    """The actor that renews leases and proposes their expiry while this member is the leader."""

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        config = context.config
        self._extension_ns = config.election_timeout_ms * (NANOSECONDS // 1000)
        self._file = ClockFile(context.run_dir / "leases")
        self._core = Lessor(self._file, checkpoint_ns=CHECKPOINT_NS)
        self._grant = Grant(term=0, first_index=0, deadline_ns=0)
        self._term = 0  # the term in which this lessor is primary, or 0
        self._synced = 0  # all lease changes up to this index are known
        self._last_change = (0, 0)  # index of a lease change in shared memory, and when it was seen
        self._must_read = False
        self._last_tick = env.boottime_ns()
        self._is_resting = False  # whether the last tick found a leader with nothing due soon
        self._had_clocks = False  # at the last tick
        self._expiry_paused_until = 0
        self._compensated_until = 0  # avoids counting a stall twice
        self._reading: Iterator[None] | None = None  # the remaining steps of reading all leases
        self._reader: LeaseReader | None = None
        self._generation = 0
        self._responses: dict[str, tuple[list[int], list[int]]] = {}
        self._transport = TransportState(self.shm)
        self._transport_process = ProcessState(self.shm, "transport")
        self._transport_progress = (0, self._last_tick)  # and when it was made
        self._v2_proposed = (0, 0)  # the expiry for which a SYNC was proposed, and when
        self._raft = RaftState(self.shm)
        self._applier = ApplierState(self.shm)
        self._counts_at_start = (
            self.metrics[LessorMetric.RENEWED],
            self.metrics[LessorMetric.EXPIRED],
        )

    # --- the leader lease -------------------------------------------------------------------------

    @handles(Grant)
    def granted(self, message: Grant) -> None:
        """Record the newest leader lease. Its deadline is absolute, so late delivery is safe."""
        known = self._grant
        if message.term < known.term:
            return
        if message.term > known.term:
            self._demote()
        elif message.deadline_ns and message.deadline_ns <= known.deadline_ns:
            return
        elif self._term and known.deadline_ns < (now := env.boottime_ns()):
            self._compensate_stall(now, now - max(known.deadline_ns, self._compensated_until))
        self._grant = message
        if not message.deadline_ns:
            self._demote()

    def _demote(self) -> None:
        self._term, self._reading = 0, None
        self._core.demote()

    def _is_primary(self, now: int) -> bool:
        """Return whether this lessor may renew and expire leases at the time `now`.

        The leader lease must be valid, and the clients' leases must have been loaded in its term.
        """
        return bool(self._term) and self._term == self._grant.term and now < self._grant.deadline_ns

    def _promote(self) -> Iterator[None]:
        """Load the leases and become the primary lessor, which renews and expires them.

        Does nothing until the applier has applied all entries of earlier terms, nor while the
        cluster is a copy of a source. The clocks therefore start afresh when it is promoted.
        """
        grant = self._grant
        if self._applier.applied_index < grant.first_index:
            return
        reader = self._database()
        if reader is None or reader.migration(bool(self.context.config.follow)).is_copy:
            return
        if reader.applied_index() < grant.first_index:
            return
        kept: dict[tuple[int, int], int] = {}
        for page in self._file.load(grant.term):
            kept |= page
            yield
        self._file.begin(grant.term)
        self._synced, self._must_read = reader.applied_index(), False
        began = env.boottime_ns()
        kept_count = len(kept)
        if not kept:
            self._file.at_work(began)
        yield from self._core.promote(reader.lease_pages(), began, self._extension_ns, kept)
        self._term = grant.term
        now = self._last_tick = env.boottime_ns()  # the longer pauses of a follower are not stalls
        self._core.postpone(now - began)  # nothing was renewed during the load
        self._compensate_stall(now, began - self._file.worked_at)
        leases = len(self._core.clocks)
        self.log.info("lessor is primary", term=grant.term, leases=leases, kept=kept_count)

    def _compensate_stall(self, now: int, gap: int) -> None:
        """Compensate for a stall of `gap` nanoseconds, in which no keep-alive could be processed.

        If the stall is longer than STALL_NS, the leases are extended so that it does not count
        against them. Expiries are also paused briefly, so that queued keep-alives are handled
        first.
        """
        if self._term and gap > STALL_NS:
            self._expiry_paused_until = max(
                self._expiry_paused_until, now + min(gap, self._extension_ns)
            )
            self._core.postpone(min(gap, now - self._compensated_until))
            self._compensated_until = env.boottime_ns()

    def _transport_stall_ns(self, now: int) -> int:
        """Return for how long a stuck transport has held up other members' keep-alives, or 0."""
        progress, since = self._transport_progress
        if self._transport_process.progress != progress or not self._transport.active_peers:
            self._transport_progress = self._transport_process.progress, now
            return 0
        return now - since if now - since > TRANSPORT_STALL_NS else 0

    # --- the database -----------------------------------------------------------------------------

    def _database(self) -> LeaseReader | None:
        generation = self._applier.generation
        if self._reader is None:
            directory = self.context.data_dir / "member" / "db"
            if not exists(directory):
                return None
            self._generation = generation
            self._reader = LeaseReader(directory)
        elif generation != self._generation:
            self._generation = generation
            self._must_read |= self._reader.reopen()
        return self._reader

    @handles(LeaseFacts)
    def facts(self, message: LeaseFacts) -> None:
        """Update the leases' expiry times from committed grants, revocations and checkpoints.

        Changes that the lessor has already read from the database are skipped.
        """
        if not self._core.primary or message.index <= self._synced:
            return
        now, core = env.boottime_ns(), self._core
        for event, lease_id, seconds, granted_index in zip(
            message.events, message.leases, message.seconds, message.granted_indexes, strict=True
        ):
            if event == LeaseEvent.GRANTED:
                core.granted(Lease(lease_id, seconds, 0, granted_index), now)
            elif event == LeaseEvent.REVOKED:
                core.revoked(lease_id, granted_index)
            elif event == LeaseEvent.CHECKPOINTED:
                core.checkpointed(lease_id, granted_index, seconds, now)
        self._synced = message.index

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """Recover after a reconnection, which may have lost lease changes or proposals."""
        if message.sender == "applier":
            self._must_read = True
        elif message.sender == "raft-node":
            self._core.retry_all()

    def _catch_up(self, now: int) -> Iterator[None]:
        """Reread the leases if shared memory shows lease changes that have not been received."""
        index, since = self._last_change
        missed = index > self._synced and now - since >= MISSED_NS
        if index <= self._synced:
            self._last_change = (self._applier.lease_index, now)
        reader = self._database()
        if reader is None or not (missed or self._must_read):
            return
        self._synced, self._must_read = reader.applied_index(), False
        yield from self._core.reconcile(reader.lease_pages(), env.boottime_ns)

    def _read_leases(self, now: int) -> None:
        """Take the next steps of loading or rereading the leases, if either is needed."""
        if self._reading is None:
            self._reading = self._catch_up(now) if self._term else self._promote()
        if len(list(islice(self._reading, STEPS_PER_FLUSH))) < STEPS_PER_FLUSH:
            self._reading = None
        else:
            self.actor_inbox.wake_at(env.monotonic())

    # --- requests ---------------------------------------------------------------------------------

    @handles(LeaseAsk)
    def asked(self, message: LeaseAsk) -> None:
        """Answer a gateway's lease requests, or forward them to the leader's lessor."""
        now = env.boottime_ns()
        gateway = message.gateway
        if self._is_primary(now):
            seconds = self._answer(message.leases, message.kinds, now)
        else:
            leader = self._raft.leader
            if leader not in (0, self._raft.member_id):
                payload = encode_lease_request(gateway, message.ids, message.leases, message.kinds)
                if self._send_to_peer(leader, payload):
                    self.count(LessorMetric.FORWARDED, len(message.ids))
                    return
            seconds = [AGAIN] * len(message.ids)
        self._buffer_responses(gateway, message.ids, seconds)

    @handles(PeerReceived)
    def peer_received(self, message: PeerReceived) -> None:
        """Answer requests from other members' lessors, and relay their responses to gateways."""
        now = env.boottime_ns()
        for sender, payload in zip(message.senders, message.payloads, strict=True):
            try:
                received = decode_lease_peer(payload)
            except LeasePeerError:
                self.count(LessorMetric.REFUSED)
                continue
            if isinstance(received, LeaseRequest):
                if self._is_primary(now):
                    seconds = self._answer(received.leases, received.kinds, now)
                else:
                    seconds = [AGAIN] * len(received.ids)
                self._send_to_peer(
                    sender, encode_lease_response(received.gateway, received.ids, seconds)
                )
            elif received.gateway.startswith("gateway-") and received.gateway in self.shm.names:
                self._buffer_responses(received.gateway, received.ids, received.seconds)
            else:
                self.count(LessorMetric.REFUSED)

    def _send_to_peer(self, member: int, payload: bytes) -> bool:
        return self.links.is_open("transport") and self.send(
            "transport", PeerMessages([member], [Lane.LEASE], [payload])
        )

    def _buffer_responses(self, gateway: str, ids: list[int], seconds: list[int]) -> None:
        columns = self._responses.setdefault(gateway, ([], []))
        columns[0].extend(ids)
        columns[1].extend(seconds)

    def _answer(self, leases: list[int], kinds: bytes, now: int) -> list[int]:
        """Renew or query each lease, and return the TTLs in seconds."""
        core = self._core
        if not leases:
            return []
        if self._applier.lease_index > self._synced or self._must_read or self._reading:
            self._drop_revoked(leases)
        if kinds.count(LeaseKind.RENEW) == len(kinds):
            seconds = [core.renew(lease_id, now) for lease_id in leases]
        else:
            seconds = [
                self._answer_one(*request, now) for request in zip(leases, kinds, strict=True)
            ]
        if UNKNOWN in seconds:
            self._look_up_unknown(leases, kinds, seconds, now)
        return seconds

    def _answer_one(self, subject: int, kind: int, now: int) -> int:
        if kind == LeaseKind.APPLIED:
            return 0 if self._applier.applied_index >= subject else AGAIN
        if kind == LeaseKind.RENEW:
            return self._core.renew(subject, now)
        return self._core.remaining(subject, now)

    def _drop_revoked(self, leases: list[int]) -> None:
        """Drop the clocks of those of `leases` that the database shows to have been revoked."""
        reader, core = self._database(), self._core
        if reader is None:
            return
        found = reader.some(leases)
        for lease_id in leases:
            clock, lease = core.clocks.get(lease_id), found.get(lease_id)
            if clock is not None and (lease is None or lease.granted_index != clock.granted_index):
                core.revoked(lease_id, clock.granted_index)

    def _look_up_unknown(
        self, leases: list[int], kinds: bytes, seconds: list[int], now: int
    ) -> None:
        """Look up in the database each lease that was answered as UNKNOWN, and correct `seconds`.

        The lease may have just been granted, with the applier's message about it still in flight.
        """
        unknown = [
            position
            for position, ttl in enumerate(seconds)
            if ttl == UNKNOWN and leases[position] not in self._core.clocks
        ]
        reader = self._database()
        if not unknown or reader is None:
            return
        found = reader.some([leases[position] for position in unknown])
        for lease in found.values():
            self._core.granted(lease, now)
        for position in unknown:
            if leases[position] in found:
                seconds[position] = self._answer_one(leases[position], kinds[position], now)

    # --- timers and proposals ---------------------------------------------------------------------

    @handles(Flush)
    def flush(self, _: Flush) -> None:
        """At the end of a message batch, send the buffered responses and propose what is due."""
        answers, self._responses = self._responses, {}
        for gateway, (ids, seconds) in answers.items():
            if self.links.is_open(gateway):
                self.send(gateway, LeaseTold(ids, seconds), len(ids))
        self._propose_due(env.boottime_ns())
        if self._is_resting:
            has_first_clock = self._core.clocks and not self._had_clocks
            if has_first_clock or not self._may_rest(env.boottime_ns()):
                self.actor_inbox.wake_at(env.monotonic())
        elif self._grant.deadline_ns:
            self.actor_inbox.wake_at(env.monotonic() + LEADER_TICK_SECONDS)

    def _may_rest(self, now: int) -> bool:
        """Return whether this is the primary lessor, and nothing can expire soon."""
        due = self._core.next_due(now) if self._core.clocks else None
        has_leases = (
            due is not None and due < now + SOON_NS
        ) or self._applier.lease_index > self._synced
        has_v2 = self.context.config.enable_v2 or self._applier.v2_expiry  # no message tells of it
        return self._is_primary(now) and not (has_leases or has_v2)

    @handles(Tick)
    def tick(self, _: Tick) -> None:
        """Detect a stall since the previous tick, and update the metrics."""
        now = env.boottime_ns()
        worked_at = max(self._last_tick, self._compensated_until)
        own_stall_ns = now - worked_at
        if self._is_resting:
            is_late = own_stall_ns > self.tick_seconds * SECOND_NS + STALL_NS
            own_stall_ns = own_stall_ns if is_late and self._had_clocks else 0
        self._had_clocks = bool(self._core.clocks)
        self._compensate_stall(now, max(own_stall_ns, self._transport_stall_ns(now)))
        self._last_tick, self._is_resting = now, self._may_rest(now)
        if self._term:
            self._file.at_work(now)
        if self._reader is not None:
            self._database()  # closes a database file that has been replaced
        core = self._core
        self.metric(LessorMetric.PRIMARY, self._is_primary(now))
        self.metric(LessorMetric.LEASES, len(core.clocks))
        self.metric(LessorMetric.RENEWED, self._counts_at_start[0] + core.renewed)
        self.metric(LessorMetric.EXPIRED, self._counts_at_start[1] + core.expired)

    def _propose_due(self, now: int) -> None:
        """Propose the lease expiries and checkpoints that are due, if this member is the leader.

        Call this only from the Flush handler, which runs after the queued messages have been
        handled. A Tick is delivered before those messages. Running on Tick could therefore expire a
        lease whose keep-alive is already waiting in the mailbox.
        """
        if now >= self._grant.deadline_ns:
            return
        self._read_leases(now)
        if not self._is_primary(now):
            return
        if now >= self._expiry_paused_until:
            self._propose_expiries(self._core.due_revocations(now))
        checkpoints = self._core.due_checkpoints(now)
        if checkpoints:
            self._propose(Op.LEASE_CHECKPOINT, [encode_checkpoints(self._term, checkpoints)])
        self._sync_v2(now)
        due = self._core.next_due(now)
        if due is not None:
            wait = max(due, self._expiry_paused_until) - now
            self.actor_inbox.wake_at(env.monotonic() + wait / NANOSECONDS)

    def _sync_v2(self, now: int) -> None:
        """Propose a SYNC request, which deletes expired v2 keys, once such a key is due to expire.

        The SYNC carries the current time, because v2 keys expire at a wall-clock time, which
        clients can see and every member knows.
        """
        due = self._applier.v2_expiry
        if not due or due > (time_of_day := env.time_ns()):
            return
        if due != self._v2_proposed[0] or now >= self._v2_proposed[1] + STALL_NS:
            from trouped.kv.v2.request import V2Request, Verb, encode_request

            self._v2_proposed = due, now
            self._propose(Op.V2, [encode_request(V2Request(Verb.SYNC, now=time_of_day))])

    def _propose_expiries(self, clocks: list[Clock]) -> None:
        if clocks:
            term = self._term
            self._propose(
                Op.LEASE_EXPIRE,
                [encode_expiry(term, clock.id, clock.granted_index) for clock in clocks],
            )

    def _propose(self, op: Op, requests: list[bytes]) -> None:
        count = len(requests)
        batch = encode_batch(0, 0, 0, bytes([op]) * count, requests)
        self.send("raft-node", Propose(session=0, first_id=0, count=count, batch=batch), count)

    def stats(self) -> dict[str, Any]:
        """Return the leader lease, the lease counters and the leases that expire next."""
        now = env.boottime_ns()
        return {
            "term": self._grant.term,
            "deadline_ns": self._grant.deadline_ns,
            "primary": bool(self._term),
            "leases": len(self._core.clocks),
            "synced_index": self._synced,
            "renewed": self._core.renewed,
            "expired": self._core.expired,
            "next_expiries": [
                {
                    "lease": f"{clock.id:x}",
                    "seconds": round(self._core.time_left(clock, now) / 1e9, 3),
                }
                for clock in self._core.next_expiries(EXPIRIES_SHOWN)
            ],
        }


def main(context: ActorContext) -> None:
    """Run the lessor of one member."""
    run(LessorActor, context)
