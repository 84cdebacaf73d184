"""Speculative apply, the raft node's side: handing entries to the applier before they commit.

Executing a small batch takes about as long as making it durable, so overlapping the two lowers the
latency of a single client. The applier keeps its transaction open until the entries are committed
(applier/speculation.py).

Only a leader speculates, because its entries are not replaced while it leads. If it loses
leadership, it takes the uncommitted entries back (ApplyQueue.take_back). A sole voter's entries are
never replaced, so its applier may poll the commit index instead of waiting for a message.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trouped.actors.raft_node.apply_queue import ApplyQueue
from trouped.actors.raft_node.sole_voter import SoleVoter
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.actors.wire import WATCHED_REQUESTS_MAX
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry

POLLED_SYNC_NS: Final = 250_000
"""The sync duration below which the applier is expected to see a commit by polling.

The applier polls the commit index in shared memory for only a short time (POLL_NS). After a slower
sync it may have stopped polling, so the raft node sends it a CommittedTo message at once.
"""


class Speculation:
    """Decides which entries are sent to the applier before they commit.

    It also decides how the applier learns of their commit: from a CommittedTo message, or by
    polling shared memory.
    """

    def __init__(
        self, actor: Actor, node: RawNode, apply_queue: ApplyQueue, sole_voter: SoleVoter
    ) -> None:
        self._actor = actor
        self._node = node
        self._apply_queue = apply_queue
        self._sole_voter = sole_voter
        self._shared = RaftStateWriter(actor.shm)
        self.requests = 0
        """The number of requests that this member has proposed since the last Flush."""

    def send_if_single_client(self, entries: Sequence[Entry]) -> None:
        """Send entries to the applier before they commit, but only under very light load.

        The applier then executes them while they are being replicated. With many clients all CPUs
        are busy anyway, and nothing would be gained.
        """
        if len(entries) == 1 and 0 < self.requests <= WATCHED_REQUESTS_MAX:
            self.send(entries)

    def send(self, entries: Sequence[Entry]) -> None:
        """Send entries that are not durable yet to the applier, if this member leads.

        The applier must be idle: otherwise the open transaction would delay committed entries.
        """
        queue = self._apply_queue
        if (
            self._node.is_leader
            and queue.idle
            and entries
            and entries[0].index == queue.sent_index + 1
            and self._actor.links.is_open("applier")
        ):
            queue.send_entries(entries, contested=not self._sole_voter.active)

    def sole_voter_synced(self, entries: Sequence[Entry]) -> None:
        """Publish the index of just-synced entries as the commit index, which the applier polls.

        When this member is the only voter, an entry is committed as soon as it is durable.
        """
        if entries:
            self._shared.committed_index = entries[-1].index

    def announce_commit(self, sync_ns: int) -> None:
        """Tell the applier that its speculative entries are committed, unless it polls for that."""
        few = self._sole_voter.active and self.requests <= WATCHED_REQUESTS_MAX
        wake = self._apply_queue.notify_committed(polled=few and sync_ns < POLLED_SYNC_NS)
        if wake is not None:
            self._actor.actor_inbox.wake_at(wake)

    def end_flush(self) -> None:
        """Reset the request count, and decide whether the mailbox polls briefly before it sleeps.

        Polling pays off in a single-member cluster with one client, because that client sends its
        next request as soon as it has been answered.
        """
        sole = self._sole_voter.active
        if self.requests or not sole:
            self._actor.actor_inbox.lingers = self.requests <= WATCHED_REQUESTS_MAX and sole
            self.requests = 0
