"""When a leader begins its next round: of entries, or of a quorum's word that it still leads.

A round costs every member the same messages and syncs, however much it carries. So what comes while
one is under way waits for its end, as batches wait for the fdatasync of a single member: the busier
the cluster, the more each round carries. Nothing waits for long, since a round may be slow for
reasons that further rounds don't add to: distance, or a member that does not answer.

When a round is over, its clients ask again. The next round of entries waits a moment for them
(batch_window.py); rounds of reads need not, since gateways do.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from trouped.actors.raft_node.batching.dedup import ProposalDeduplicator
from trouped.actors.raft_node.batching.outbox import Outbox
from trouped.actors.raft_node.batching.proposals import Proposals
from trouped.actors.raft_node.batching.reads import ReadsAsked
from trouped.actors.runtime.batch_window import BatchWindow
from trouped.actors.runtime.cpu_pressure import CpuWait
from trouped.raft.messages import Message, MsgProp, MsgReadIndex
from trouped.raft.raw_node import RawNode
from trouped.raft.size import payload_size
from trouped.raft.state import Entry, EntryType

HOLD_SECONDS: Final = 0.005  # rounds closer together carry less, and take all CPUs there are
HELD_SPACINGS: Final = 2


class Rounds:
    """Rounds of one kind; each is over when what it is after is reached. Knows no clock."""

    __slots__ = ("_goal", "_until")

    def __init__(self) -> None:
        self._goal = 0
        self._until = -inf  # what takes longer is not waited for

    def is_over(self, reached: int) -> bool:
        """Whether the round before has got what it was after."""
        return reached >= self._goal

    def due(self, reached: int) -> float:
        """When the next may begin even if nothing more is reached (CLOCK_MONOTONIC)."""
        return -inf if self.is_over(reached) else self._until

    def begun(self, goal: int, now: float, spacing: float = 0.0) -> None:
        """A round is under way that is over when `goal` is reached.

        Where CPUs are busy (`spacing`, see cpu_pressure.py) the next waits longer for that: it would
        only take the time that this one needs.
        """
        self._goal = goal
        self._until = now + HOLD_SECONDS + HELD_SPACINGS * spacing


class RequestBatcher:
    """What clients ask for, here and through other members, on its way into raft.

    A member that does not lead passes on what it gets, but asks its leader for one read index at a
    time, as etcd does. A leader answers at once where no round is needed (raft/read_only.py).
    """

    def __init__(
        self,
        node: RawNode,
        outbox: Outbox,
        step: Callable[[Message], None],
        remind: Callable[[], None],
        cpu: CpuWait,
        takes: Callable[[Entry], bool] = lambda _: True,
    ) -> None:
        """`step(message)` steps what another member sent, refused or not.

        `remind()` is called when copies of what is not applied were left out; `cpu` tells how busy
        the machine is; `takes(entry)` says whether a leader may append a change now.
        """
        self._node = node
        self._outbox = outbox
        self.proposals = Proposals()
        self.reads = ReadsAsked()
        self._step = step
        self._remind = remind
        self._cpu = cpu
        self._takes = takes
        self._entry_rounds = Rounds()
        self._carried = 0
        """Bytes of proposals in rounds that are not known to be over."""
        self._gathering = BatchWindow()
        self._read_rounds = Rounds()
        self.copies = ProposalDeduplicator()
        self._props: list[MsgProp] = []
        self._asked: list[MsgReadIndex] = []
        self._vouched: list[MsgReadIndex] = []

    @property
    def has_work(self) -> bool:
        """Whether anything waits for `submit_pending`."""
        forwarded = self._props or self._asked or self._vouched
        return bool(forwarded or self.reads.new or self.proposals)

    def forwarded(self, received: MsgProp | MsgReadIndex, now: float) -> None:
        """Another member passes on what its clients ask for."""
        leads = self._node.is_leader
        if leads:
            self._outbox.has_clients(received.from_, now)
        if isinstance(received, MsgProp):
            self._props.append(received)
        elif leads and not self._node.needs_round(received):
            self._vouched.append(received)
            self._cpu.look(now)
            if self._cpu.spacing:
                self._outbox.asks(received.from_, now)
        else:
            self._asked.append(received)

    def change(self, entry: Entry) -> None:
        """A client of this member asks for a change of the members."""
        own = self._node.raft.id
        self._props.append(MsgProp(own, own, 0, (entry,)))

    def submit_pending(self, now: float) -> tuple[int, float]:
        """Give raft what may begin now.

        Returns how many proposals were dropped for lack of room, and when to call again at the
        latest; inf when nothing is held.
        """
        leads = self._node.is_leader
        raft = self._node.raft
        dropped, again = 0, inf
        if self._props or self.proposals:
            # The only voter's entries cost nobody else anything.
            in_rounds = leads and not raft.tracker.singleton
            waiting = self.proposals.size
            for prop in self._props:
                waiting += payload_size(prop.entries)
            due = self._entries_due(now, waiting) if in_rounds else now
            if now >= due:
                before = raft.log.last_index()
                dropped = self._take_up_entries(leads=leads)
                if in_rounds and (last := raft.log.last_index()) > before:
                    self._cpu.look(now)
                    self._entry_rounds.begun(last, now, self._cpu.spacing)
                    self._carried += waiting
            else:
                again = due
        if self.reads.new or self._asked:
            # Who does not lead knows of its own reads alone: 0 of a goal of 1 while one is asked.
            over = raft.read_only.confirmed if leads else int(not len(self.reads))
            due = self._read_rounds.due(over)
            if now >= due:
                self._take_up_reads(now, leads=leads)
            else:
                again = min(again, due)
        # After our own, so that the answers tell of these.
        vouched, self._vouched = self._vouched, []
        for request in vouched:
            self._step(request)
        return dropped, again

    def _entries_due(self, now: float, waiting: int) -> float:
        """When so many bytes may go on: after the round before, and who was answered by it."""
        rounds, committed = self._entry_rounds, self._node.raft.log.committed
        if not rounds.is_over(committed):
            return rounds.due(committed)
        if self._carried:  # what comes back may be a little shorter, in fewer batches
            self._gathering.answered(self._carried * 7 // 8)
            self._carried = 0
        return now + self._gathering.pause(waiting, now, self._cpu.spacing)

    def _take_up_entries(self, *, leads: bool) -> int:
        log, copies = self._node.raft.log, self.copies.dropped
        if leads:
            self.copies.look(self._node.raft)
            self.proposals.leave_out(self.copies)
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
        """As leader step what is new of a proposal."""
        self.copies.look(self._node.raft)
        entries = self.copies.left_out_of(prop.entries)
        entries = tuple(
            [entry for entry in entries if entry.type == EntryType.NORMAL or self._takes(entry)]
        )
        if len(entries) == len(prop.entries):
            self._step(prop)
        elif entries:
            self._step(MsgProp(prop.to, prop.from_, prop.term, entries))

    def _take_up_reads(self, now: float, *, leads: bool) -> None:
        asked, self._asked = self._asked, []
        for request in asked:
            self._step(request)
        context = self.reads.round()
        if context is not None:
            self._node.read_index(context)
        self._read_rounds.begun(self._node.raft.read_only.asked if leads else 1, now)
