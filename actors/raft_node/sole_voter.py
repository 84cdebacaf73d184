"""The single-member fast path: detects when this member leads a cluster with no other member.

Such a member needs no ReadIndex, because its database already holds every acknowledged write. The
raft node announces the fast path through the shared-memory value `RaftState.sole_voter`. Gateways
then serve linearizable reads without a message to the raft node. That doubles one client's gets per
second, and adds 30 % with 100 in flight.
"""

from __future__ import annotations

from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.raft.raw_node import RawNode


class SoleVoter:
    """Decides whether the single-member fast path is safe, and publishes that in shared memory."""

    def __init__(self, shared: RaftStateWriter) -> None:
        self._shared = shared
        self.active = False
        shared.sole_voter = 0

    def activate_if_safe(self, node: RawNode, term_first_index: int) -> None:
        """Turn the fast path on if this member leads alone and has applied an entry of its term."""
        raft = node.raft
        if (
            node.is_leader
            # There must be no learner either: a learner may acknowledge a write to its client
            # before this member has applied it.
            and raft.tracker.progress.keys() == {raft.id}
            and not raft.log.conf_indexes
            and raft.log.applied >= term_first_index > 0
        ):
            self.active = True
            self._shared.sole_voter = raft.log.applied

    def deactivate(self) -> None:
        """Turn the fast path off. Must be called before a membership change is written or sent."""
        self.active = False
        self._shared.sole_voter = 0
