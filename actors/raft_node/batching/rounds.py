"""Group commit for Raft: decides when the leader starts its next replication or ReadIndex round.

A round is one exchange between the leader and its followers, which commits entries or confirms
reads. It costs the same messages and syncs however many requests it carries, so requests wait for
the round in flight and share the next one. This is the first rule in actors/runtime/batching.py.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from trouped.actors.raft_node.batching.dedup import ProposalDeduplicator
from trouped.actors.raft_node.batching.proposals import Proposals
from trouped.actors.raft_node.batching.reads import PendingReads
from trouped.actors.raft_node.batching.replication import Replicator
from trouped.actors.runtime.batching import LEADER_PATIENCE, BatchWindow
from trouped.raft.messages import Message, MsgProp, MsgReadIndex
from trouped.raft.node import TYPE_NORMAL
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry


class RequestBatcher:
    """Batches proposals and reads, both local and forwarded, and submits them to the Raft core.

    A follower forwards proposals at once, but asks its leader for only one read index at a time, as
    etcd does. A leader answers a follower's ReadIndex request at once if it can confirm its
    leadership without another exchange of heartbeats (raft/read_only.py).
    """

    def __init__(
        self,
        node: RawNode,
        replicator: Replicator,
        step: Callable[[Message], None],
        remind: Callable[[], None],
        may_append: Callable[[Entry], bool] = lambda _: True,
    ) -> None:
        """`step(message)` passes a peer's message to the core, and handles a refusal.

        `remind()` is called after duplicates of unapplied entries were dropped. `may_append(entry)`
        returns whether the leader may append a membership change now.
        """
        self._node = node
        self._replicator = replicator
        self.proposals = Proposals()
        self.reads = PendingReads()
        self._step = step
        self._remind = remind
        self._may_append = may_append
        self._entry_window = BatchWindow(LEADER_PATIENCE)
        self._read_window = BatchWindow(patience=0.0)  # the gateways have waited for their clients
        self.copies = ProposalDeduplicator()
        self._props: list[MsgProp] = []
        self._forwarded_reads: list[MsgReadIndex] = []
        self._reads_without_round: list[MsgReadIndex] = []

    @property
    def has_work(self) -> bool:
        """Whether `submit_pending` has a request to submit, or the end of a round to note."""
        forwarded = self._props or self._forwarded_reads or self._reads_without_round
        own = self.reads.new or self.proposals.batches
        return bool(forwarded or own or self._entry_window.unanswered)

    def forwarded_proposal(self, proposal: MsgProp) -> None:
        """Queue a proposal that a peer has forwarded."""
        self._props.append(proposal)

    def forwarded_read(self, request: MsgReadIndex, now: float) -> None:
        """Queue a ReadIndex request that a peer has forwarded."""
        self._replicator.has_readers(request.from_, now)
        if self._node.is_leader and not self._node.needs_round(request):
            self._reads_without_round.append(request)
        else:
            self._forwarded_reads.append(request)

    def change(self, entry: Entry) -> None:
        """Queue a membership change that a client of this member has requested."""
        own = self._node.raft.id
        self._props.append(MsgProp(own, own, 0, (entry,)))

    def submit_pending(self, now: float) -> tuple[int, float]:
        """Submit to the Raft core the queued proposals and reads that need not wait any longer.

        Returns the number of proposals dropped because the queue was full, and the latest time for
        the next call. That time is inf if no request is being delayed.
        """
        leads, raft = self._node.is_leader, self._node.raft
        dropped, again = 0, inf
        waiting, pause = len(self._props) + len(self.proposals.batches), 0.0
        if not leads or raft.tracker.singleton:  # there are no rounds to share
            self._entry_window.unanswered = 0
        elif waiting or self._entry_window.unanswered:
            in_flight = raft.log.committed < raft.log.last_index()
            pause = self._entry_window.pause(waiting, now, in_flight=in_flight)
        if pause:
            again = now + pause
        elif waiting:
            dropped = self._submit_entries(leads=leads)
        if self.reads.new or self._forwarded_reads:
            in_flight = raft.read_only.has_pending() if leads else len(self.reads) > 0
            if pause := self._read_window.pause(1, now, in_flight=in_flight):
                again = min(again, now + pause)
            else:
                self._submit_reads()
        if self._reads_without_round:
            # These are answered after this member's own round has started, so that the peers' next
            # requests can confirm that round as well.
            requests, self._reads_without_round = self._reads_without_round, []
            for request in requests:
                self._step(request)
        return dropped, again

    def _submit_entries(self, *, leads: bool) -> int:
        dropped, copies = 0, self.copies.dropped
        if self.proposals.batches:
            if leads:
                self.copies.refresh(self._node.raft)
                self.proposals.drop_duplicates(self.copies)
            dropped = self.proposals.propose(self._node)
        props, self._props = self._props, []
        for prop in props:
            if leads:
                self._step_new(prop)
                self._replicator.forwarded(prop.from_, self._node.raft.log.last_index())
            else:
                self._step(prop)
        if self.copies.dropped > copies:
            self._remind()
        return dropped

    def _step_new(self, prop: MsgProp) -> None:
        """On the leader, pass a proposal to the core, minus duplicates and invalid changes."""
        self.copies.refresh(self._node.raft)
        entries = [
            entry
            for entry in self.copies.entries_without_duplicates(prop.entries)
            if entry.type == TYPE_NORMAL or self._may_append(entry)
        ]
        if len(entries) == len(prop.entries):
            self._step(prop)
        elif entries:
            self._step(MsgProp(prop.to, prop.from_, prop.term, tuple(entries)))

    def _submit_reads(self) -> None:
        asked, self._forwarded_reads = self._forwarded_reads, []
        for request in asked:
            self._step(request)
        context = self.reads.round()
        if context is not None:
            self._node.read_index(context)
