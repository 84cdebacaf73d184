"""Decides when history is compacted, and paces the physical pruning and defragmentation.

Owns      the auto-compaction policy, whose notes outlive it on the board; one slice of pruning and
          one of defragmentation in flight; the corruption checks, from the first one on.
Receives  Grant (every member notes revisions, only the leader proposes to compact);
          CompactionScheduled, Pruned and Vacuumed; PeerReceived, where members compare their
          histories. Gateways ask for a defragmentation on the board.
Sends     Propose of a Compact or an alarm to the raft node (idempotent by content); Prune and
          Vacuum to the applier; PeerMessages to the transport.
Crashes   on a message of any other type. A half-done job is taken up again from the database's
          progress, which the applier tells in its Welcome.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from trouped.actors.messages import (
    CompactionScheduled,
    Grant,
    PeerMessages,
    PeerReceived,
    Propose,
    Prune,
    Pruned,
    Vacuumed,
    Vacuuming,
)
from trouped.actors.metrics.histograms import compaction_pause, compaction_total
from trouped.actors.runtime.base import NANOSECONDS, Actor, handles, run
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.defragmentation import Defragmentation
from trouped.actors.shared.gateway_state import gateway_states
from trouped.actors.shared.layout import CompactorMetric
from trouped.actors.shared.raft_state import RaftState
from trouped.etcdpb.rpc_pb2 import AlarmRequest, AlarmType, CompactionRequest
from trouped.kv.auto_compaction import AutoCompaction, policy
from trouped.kv.batch import Op, encode_batch
from trouped.transport.local.context import ActorContext
from trouped.transport.local.mailbox import Tick
from trouped.transport.local.streams import Welcome
from trouped.transport.peers.lanes import Lane
from trouped.transport.shm.table import METRIC_SLOTS, Cell

if TYPE_CHECKING:
    from trouped.actors.compactor.corruption_check import CorruptionChecks


class Compactor(Actor):
    """See the module docstring."""

    tick_seconds = 0.2

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        config = context.config
        self._policy = policy(config.auto_compaction_seconds, config.auto_compaction_revisions)
        self._notes = self.shm.block(context.name) + Cell.METRICS + CompactorMetric.NOTES
        if self._policy is not None and (count := self.shm.slots[self._notes]):
            first = self._notes + 1
            self._policy.resume(self.shm.slots[first : first + count].tolist())
        self._rows = config.compaction_batch_limit
        self._sleep = config.compaction_sleep_interval_seconds
        self._grant = Grant(term=0, first_index=0, deadline_ns=0)
        self._raft = RaftState(self.shm)
        self._applier = ApplierState(self.shm)
        self._gateways = gateway_states(self.shm)
        self._compact_revision = 0  # from the applier, which repeats it whenever its stream opens
        # It rests half as long as pruning: its slices are short, and it has one for each megabyte.
        self._defragmentation = Defragmentation(
            self.shm, lambda order: self.send("applier", order), self.log, self._sleep / 2
        )
        self._work = False
        self._prunes = False  # and gets on with it
        self._in_flight = False
        self._next_slice = 0.0
        self._asked = 0.0
        self._pauses = compaction_pause(self.shm)
        self._totals = compaction_total(self.shm)
        self._started = 0.0
        self._pruned = 0
        self._corruption: CorruptionChecks | None = None
        if config.corrupt_check_time_seconds or config.has_feature("CompactHashCheck"):
            self._corruption = self._checks()

    @handles(Grant)
    def granted(self, message: Grant) -> None:
        """Only the leader compacts by itself."""
        self._grant = message

    @handles(CompactionScheduled)
    def scheduled(self, message: CompactionScheduled) -> None:
        """There is history to prune."""
        self._compact_revision = max(0, message.revision)
        if message.pruned_to < message.revision and not self._work:
            self._work = self._prunes = True
            self._started = time.monotonic()
            self._pruned = 0
            self.actor_inbox.wake_at(self._started)

    @handles(Pruned)
    def pruned(self, message: Pruned) -> None:
        """One slice is done; rest, then the next."""
        now = time.monotonic()
        if self._in_flight:
            self._pauses.observe(now - self._asked)
        self._in_flight = False
        self._compact_revision = max(0, message.revision)
        self._pruned += message.keys
        self._prunes = message.rows > 0
        self._next_slice = now + self._sleep
        self.actor_inbox.wake_at(self._next_slice)
        if message.finished and self._work:
            self._work = False
            took = now - self._started
            self._totals.observe(took)
            self.metric(CompactorMetric.LAST_SECONDS, int(time.time()))
            self.log.info(
                "finished scheduled compaction",
                compact_revision=message.revision,
                pruned_keys=self._pruned,
                took=f"{took:.6f}s",
            )

    @handles(Vacuumed)
    def vacuumed(self, message: Vacuumed) -> None:
        """One slice of defragmentation is over; rest, then the next."""
        due = self._defragmentation.vacuumed(Vacuuming(message.outcome), time.monotonic())
        self.actor_inbox.wake_at(due)

    @handles(PeerReceived)
    def from_peers(self, message: PeerReceived) -> None:
        """Another member compares histories."""
        self._corruption = self._corruption or self._checks()
        self._corruption.hear(message.senders, message.payloads)
        self.actor_inbox.wake_at(0.0)

    def _checks(self) -> CorruptionChecks:
        from trouped.actors.compactor.corruption_check import (
            CorruptionChecks,  # most members check nothing
        )

        return CorruptionChecks(
            self.context.config,
            self.context.data_dir / "member" / "db",
            lambda: self._raft.member_id,
            self._say,
            self._accuse,
            self.log,
        )

    def _say(self, to: int, payload: bytes) -> None:
        self.send("transport", PeerMessages([to], [Lane.HASH], [payload]))

    def _accuse(self, member: int) -> None:
        """Raise the alarm that a member is corrupt, 0: nobody knows which."""
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member, alarm=AlarmType.CORRUPT)
        self._propose(Op.ALARM, alarm.SerializeToString())

    def _propose(self, op: Op, request: bytes) -> None:
        batch = encode_batch(0, 0, 0, bytes([op]), [request])
        self.send("raft-node", Propose(session=0, first_id=0, count=1, batch=batch))

    def welcome(self, receiver: str, have: int) -> list[int]:
        """The applier is new or has missed something: what was asked of it may be lost."""
        if receiver == "applier":
            self._forget_orders()
        return []

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """A new applier knows of no slice in flight; an old one's answer may be lost."""
        if message.sender == "applier":
            self._forget_orders()

    def _forget_orders(self) -> None:
        self._in_flight = False
        self._defragmentation.lost()

    @handles(Tick)
    def tick(self, message: Tick) -> None:
        """Ask for the next slice, and ask the policy."""
        if self._work and not self._in_flight and message.now >= self._next_slice:
            compact = self._compact_revision
            if self._is_awaited(compact):
                self._next_slice = message.now + self._sleep
                self.actor_inbox.wake_at(self._next_slice)
            else:
                self._asked = time.monotonic()
                self._in_flight = self.send("applier", Prune(self._rows, compact))
        self._defragmentation.look(message.now, prunes=self._work and self._prunes)
        if self._policy is not None and message.now >= self._policy.next_poll:
            self._ask(self._policy, message.now)
        if self._corruption is not None:
            due = self._corruption.look(message.now, leads=self._grant.deadline_ns > 0)
            self.actor_inbox.wake_at(due)

    def _ask(self, policy: AutoCompaction, now: float) -> None:
        """Have the policy note the revision, and propose what it wants compacted."""
        revision = self._applier.revision
        target = policy.poll(now, revision, self._compact_revision, leads=self._leads())
        self._keep(policy.notes())
        if target is not None:
            self._propose(Op.COMPACT, CompactionRequest(revision=target).SerializeToString())
            self.log.info(f"starting auto {policy.mode} compaction", revision=target)

    def _keep(self, notes: list[int]) -> None:
        words, kept = self.shm.slots, notes[: METRIC_SLOTS - CompactorMetric.NOTES - 1]
        words[self._notes] = 0  # killed in between, it leaves none
        for place, note in enumerate(kept, self._notes + 1):
            words[place] = note
        words[self._notes] = len(kept)

    def _is_awaited(self, compact: int) -> bool:
        """Whether a gateway has yet to read, for its watchers, what is about to be pruned.

        They were there when it happened, so a compaction that came right after takes nothing from
        them. A gateway reads within moments, or ends and with it its watchers.
        """
        return any(0 < gateway.unread_revision < compact for gateway in self._gateways)

    def _leads(self) -> bool:
        now = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        return self._grant.deadline_ns + NANOSECONDS // 10 > now

    def stats(self) -> dict[str, Any]:
        """Return the job at hand, and what is decided here: mode, seconds until the next run."""
        due = self._policy.next_run if self._policy is not None and self._leads() else None
        return {
            "pruning": self._work,
            "pruned_keys": self._pruned,
            "defragments": self._defragmentation.running,
            "leader": self._leads(),
            "mode": self._policy.mode if self._policy is not None else "off",
            "next_run_seconds": None if due is None else round(max(0.0, due - time.monotonic()), 3),
        }


def main(context: ActorContext) -> None:
    """Run the compactor of one member."""
    run(Compactor, context)
