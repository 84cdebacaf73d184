"""Group commit for Raft: decides when the leader starts its next replication or ReadIndex round.

A round is one exchange between the leader and its followers, which commits entries or confirms
reads. A round costs every member the same messages and syncs, however many requests it carries.
Requests that arrive while a round is in flight therefore wait, and share the next round. The busier
the cluster, the more each round carries.

The wait is limited to HOLD_SECONDS, or somewhat longer while the CPUs are busy. A round may be slow
because of network distance or an unresponsive member rather than load, and overlapping rounds then
do no harm.

When a round ends, the clients that it answered send their next requests. The next replication round
waits briefly for those requests (batch_window.py). A ReadIndex round has no such extra wait,
because gateways already wait to batch their reads.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from trouped.actors.raft_node.batching.dedup import ProposalDeduplicator
from trouped.actors.raft_node.batching.outbox import Outbox
from trouped.actors.raft_node.batching.proposals import Proposals
from trouped.actors.raft_node.batching.reads import PendingReads
from trouped.actors.runtime.batch_window import BatchWindow
from trouped.actors.runtime.cpu_pressure import CpuWait
from trouped.raft.messages import Message, MsgProp, MsgReadIndex
from trouped.raft.raw_node import RawNode
from trouped.raft.size import payload_size
from trouped.raft.state import Entry, EntryType

HOLD_SECONDS: Final = 0.005  # more frequent rounds would carry less each, and saturate the CPUs
HELD_SPACINGS: Final = 2


class Rounds:
    """Times the leader's next exchange with its followers (a round), based on the one in flight.

    One instance tracks replication rounds, each of which ends when the commit index reaches the
    round's last entry. Another tracks ReadIndex rounds, each of which ends when the count of
    confirmed rounds includes it. The value to be reached is called the round's goal.
    """

    __slots__ = ("_goal", "_until")

    def __init__(self) -> None:
        self._goal = 0
        self._until = -inf  # the next round does not wait beyond this time

    def is_over(self, reached: int) -> bool:
        """Return whether the latest replication or ReadIndex round has ended.

        `reached` is the current commit index, or the current count of confirmed ReadIndex rounds.
        """
        return reached >= self._goal

    def due(self, reached: int) -> float:
        """Return when (CLOCK_MONOTONIC) the next replication or ReadIndex round may start.

        `reached` is the current commit index, or the current count of confirmed ReadIndex rounds.
        The result is -inf, meaning at once, if `reached` shows that the previous round has ended.
        """
        return -inf if self.is_over(reached) else self._until

    def begun(self, goal: int, now: float, spacing: float = 0.0) -> None:
        """Record the start of a replication or ReadIndex round.

        The round ends when the commit index, or the count of confirmed ReadIndex rounds, reaches
        `goal`. The next round waits for that end for at most HOLD_SECONDS + HELD_SPACINGS *
        `spacing`. `spacing` is in seconds, and is positive only while the CPUs are busy
        (cpu_pressure.py), when an overlapping round would only take CPU time from this one.
        """
        self._goal = goal
        self._until = now + HOLD_SECONDS + HELD_SPACINGS * spacing


class RequestBatcher:
    """Batches proposals and reads, both local and forwarded, and submits them to the Raft core.

    A follower forwards proposals at once, but asks its leader for only one read index at a time, as
    etcd does. A leader answers a follower's ReadIndex request at once if it can confirm its
    leadership without another exchange of heartbeats (raft/read_only.py).
    """

    def __init__(
        self,
        node: RawNode,
        outbox: Outbox,
        step: Callable[[Message], None],
        remind: Callable[[], None],
        cpu: CpuWait,
        may_append: Callable[[Entry], bool] = lambda _: True,
    ) -> None:
        """`step(message)` passes a peer's message to the core, and handles a refusal.

        `remind()` is called after duplicates of unapplied entries were dropped. `cpu` reports how
        busy the machine is. `may_append(entry)` returns whether the leader may append a membership
        change now.
        """
        self._node = node
        self._outbox = outbox
        self.proposals = Proposals()
        self.reads = PendingReads()
        self._step = step
        self._remind = remind
        self._cpu = cpu
        self._may_append = may_append
        self._entry_rounds = Rounds()
        self._carried = 0
        """The bytes of proposals submitted to Raft and not yet known to be committed."""
        self._window = BatchWindow()
        self._read_rounds = Rounds()
        self.copies = ProposalDeduplicator()
        self._props: list[MsgProp] = []
        self._forwarded_reads: list[MsgReadIndex] = []
        self._reads_without_round: list[MsgReadIndex] = []

    @property
    def has_work(self) -> bool:
        """Whether any request is waiting for `submit_pending`."""
        forwarded = self._props or self._forwarded_reads or self._reads_without_round
        return bool(forwarded or self.reads.new or self.proposals)

    def forwarded(self, received: MsgProp | MsgReadIndex, now: float) -> None:
        """Queue a proposal or ReadIndex request that a peer has forwarded."""
        leads = self._node.is_leader
        if leads:
            self._outbox.has_clients(received.from_, now)
        if isinstance(received, MsgProp):
            self._props.append(received)
        elif leads and not self._node.needs_round(received):
            self._reads_without_round.append(received)
            self._cpu.poll(now)
            if self._cpu.spacing:
                self._outbox.asks(received.from_, now)
        else:
            self._forwarded_reads.append(received)

    def change(self, entry: Entry) -> None:
        """Queue a membership change that a client of this member has requested."""
        own = self._node.raft.id
        self._props.append(MsgProp(own, own, 0, (entry,)))

    def submit_pending(self, now: float) -> tuple[int, float]:
        """Submit to the Raft core the queued proposals and reads whose batching delay has ended.

        Returns the number of proposals dropped because the queue was full, and the latest time for
        the next call. That time is inf if no request is being delayed.
        """
        leads = self._node.is_leader
        raft = self._node.raft
        dropped, again = 0, inf
        if self._props or self.proposals:
            # A sole voter replicates nothing, so it gains nothing from waiting.
            in_rounds = leads and not raft.tracker.singleton
            waiting = self.proposals.size
            for prop in self._props:
                waiting += payload_size(prop.entries)
            due = self._entries_due(now, waiting) if in_rounds else now
            if now >= due:
                before = raft.log.last_index()
                dropped = self._submit_entries(leads=leads)
                if in_rounds and (last := raft.log.last_index()) > before:
                    self._cpu.poll(now)
                    self._entry_rounds.begun(last, now, self._cpu.spacing)
                    self._carried += waiting
            else:
                again = due
        if self.reads.new or self._forwarded_reads:
            # A follower cannot see the leader's count of rounds. It uses a goal of 1 instead, which
            # counts as reached when none of its own reads is pending.
            over = raft.read_only.confirmed if leads else int(not len(self.reads))
            due = self._read_rounds.due(over)
            if now >= due:
                self._submit_reads(now, leads=leads)
            else:
                again = min(again, due)
        # Answer these peers' reads after starting this member's own round, so that the responses
        # can confirm that round as well.
        without_round, self._reads_without_round = self._reads_without_round, []
        for request in without_round:
            self._step(request)
        return dropped, again

    def _entries_due(self, now: float, waiting: int) -> float:
        """Return the time at which the queued proposals, `waiting` bytes in all, may be proposed.

        They wait for the previously proposed entries to commit, and then briefly for more proposals
        to arrive.
        """
        rounds, committed = self._entry_rounds, self._node.raft.log.committed
        if not rounds.is_over(committed):
            return rounds.due(committed)
        if self._carried:  # expect slightly fewer bytes back, because they come in fewer batches
            self._window.answered(self._carried * 7 // 8)
            self._carried = 0
        return now + self._window.pause(waiting, now, self._cpu.spacing)

    def _submit_entries(self, *, leads: bool) -> int:
        log, copies = self._node.raft.log, self.copies.dropped
        if leads:
            self.copies.refresh(self._node.raft)
            self.proposals.drop_duplicates(self.copies)
        dropped = self.proposals.propose(self._node)
        props, self._props = self._props, []
        for prop in props:
            if leads:
                self._step_new(prop)
                if prop.from_ != self._node.raft.id:
                    self._outbox.forwarded(prop.from_, log.last_index())
            else:
                self._step(prop)
        if self.copies.dropped > copies:
            self._remind()
        return dropped

    def _step_new(self, prop: MsgProp) -> None:
        """On the leader, pass a proposal to the core, minus duplicates and invalid changes."""
        self.copies.refresh(self._node.raft)
        entries = self.copies.entries_without_duplicates(prop.entries)
        entries = tuple(
            [
                entry
                for entry in entries
                if entry.type == EntryType.NORMAL or self._may_append(entry)
            ]
        )
        if len(entries) == len(prop.entries):
            self._step(prop)
        elif entries:
            self._step(MsgProp(prop.to, prop.from_, prop.term, entries))

    def _submit_reads(self, now: float, *, leads: bool) -> None:
        asked, self._forwarded_reads = self._forwarded_reads, []
        for request in asked:
            self._step(request)
        context = self.reads.round()
        if context is not None:
            self._node.read_index(context)
        self._read_rounds.begun(self._node.raft.read_only.asked if leads else 1, now)
