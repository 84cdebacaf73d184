"""Queues proposals, and passes them to the Raft core at the end of each batch of messages.

Those that arrive during a sync share the next one (group commit). None waits for the network. While
there is no leader, this member's own batches wait until there is one. All batches wait while a
leader's memory is full of uncommitted entries.
"""

from collections import deque
from collections.abc import Callable

from trouped.actors.raft_node.batching.dedup import ProposalDeduplicator
from trouped.actors.raft_node.batching.replication import Replicator
from trouped.actors.raft_node.log import MEMORY_BYTES_MAX
from trouped.raft.errors import ProposalDroppedError
from trouped.raft.messages import NONE, MsgProp
from trouped.raft.raw_node import RawNode
from trouped.raft.roles import LEADER
from trouped.raft.size import payload_size
from trouped.raft.state import Entry


class Proposals:
    """Holds this member's batches of requests, and other proposals, in order of arrival."""

    def __init__(
        self,
        node: RawNode,
        replicator: Replicator,
        *,
        may_append: Callable[[Entry], bool],
        make_room: Callable[[], bool],
        remind: Callable[[], None],
        dropped: Callable[[int], None],
    ) -> None:
        """`may_append(entry)` returns whether the leader may append a membership change now.

        `make_room()` returns whether the Raft log has memory for another entry.
        `remind()` is called once after duplicates of unapplied entries were left out, and
        `dropped(count)` after proposals that Raft refused were given up.
        """
        self._node = node
        self._raft = node.raft
        self._log = node.raft.log
        self._replicator = replicator
        self._may_append = may_append
        self._make_room = make_room
        self._remind = remind
        self._dropped = dropped
        self._batches: deque[bytes] = deque()
        self._urgent_count = 0  # at the front of `_batches`
        self._waiting_bytes = 0
        self._others: list[MsgProp] = []
        self._has_dropped_copy = False
        self.copies = ProposalDeduplicator(node.raft)
        self.has_work = False
        """Whether `submit` has a proposal to submit."""

    def add(self, batch: bytes, *, urgent: bool = False) -> None:
        """Queue a batch of one of this member's actors. Urgent ones go first, in their order."""
        if urgent:
            self._batches.insert(self._urgent_count, batch)
            self._urgent_count += 1
        else:
            self._batches.append(batch)
        self._waiting_bytes += len(batch)
        self.has_work = True
        if self._waiting_bytes > MEMORY_BYTES_MAX:
            self.submit()

    def add_other(self, proposal: MsgProp) -> None:
        """Queue a peer's proposal, or a membership change. These do not wait for a leader."""
        self._others.append(proposal)
        self.has_work = True

    def submit(self) -> None:
        """Submit the proposals."""
        raft, batches, self.has_work = self._raft, self._batches, False
        while batches:
            if self._log.size_bytes > MEMORY_BYTES_MAX and self._is_full():
                self._keep_waiting()
                break
            if raft.state is LEADER and not self.copies.admit(batches[0]):
                self._has_dropped_copy = True
            elif not self._step(MsgProp(NONE, raft.id, 0, (Entry(0, 0, batches[0]),))):
                self._keep_waiting()
                break
            self._waiting_bytes -= len(batches.popleft())
            if self._urgent_count:
                self._urgent_count -= 1
        if self._others:
            others, self._others = self._others, []
            for proposal in others:
                if self._log.size_bytes > MEMORY_BYTES_MAX and self._holds_back(proposal):
                    self._keep_waiting()
                elif not self._propose(proposal):
                    self._dropped(1)
                elif raft.state is LEADER and proposal.from_ != raft.id:
                    self._replicator.forwarded(proposal.from_)
        if self._has_dropped_copy:
            self._has_dropped_copy = False
            self._remind()

    def _propose(self, proposal: MsgProp) -> bool:
        """Pass a proposal to the core, and return False if the core refuses it.

        A leader leaves out duplicates and invalid membership changes.
        """
        if self._raft.state is LEADER:
            entries = []
            for entry in proposal.entries:
                if self._may_append(entry) if entry.type else self.copies.admit(entry.data):
                    entries.append(entry)
                elif not entry.type:
                    self._has_dropped_copy = True
            if not entries:
                return True
            if len(entries) < len(proposal.entries):
                proposal = MsgProp(NONE, proposal.from_, 0, tuple(entries))
        return self._step(proposal)

    def _step(self, proposal: MsgProp) -> bool:
        try:
            self._node.step(proposal)
        except ProposalDroppedError:
            self.copies.reset()
            return False
        return True

    def _is_full(self) -> bool:
        return self._raft.state is LEADER and not self._make_room()

    def _holds_back(self, proposal: MsgProp) -> bool:
        """Queue a peer's batches behind this member's own if the memory is full."""
        if any(entry.type for entry in proposal.entries) or not self._is_full():
            return False
        self._batches.extend(entry.data for entry in proposal.entries)
        self._waiting_bytes += payload_size(proposal.entries)
        return True

    def _keep_waiting(self) -> None:
        """Drop the newest batches beyond the bound. The gateways propose them again."""
        self.has_work = True
        while self._waiting_bytes > MEMORY_BYTES_MAX and len(self._batches) > 1:
            self._waiting_bytes -= len(self._batches.pop())
            self._dropped(1)
        self._urgent_count = min(self._urgent_count, len(self._batches))
