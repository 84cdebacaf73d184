"""The single-member fast path: detects when this member leads a cluster with no other member.

Such a member needs no ReadIndex, because its database already holds every acknowledged write. The
raft node announces the fast path through the shared-memory value `RaftState.sole_voter`. Gateways
then serve linearizable reads without a message to the raft node. That doubles one client's gets per
second, and adds 30 % with 100 in flight.
"""

from __future__ import annotations

from trouped.actors.raft_node.log import RaftLog
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.raft.raw_node import RawNode
from trouped.raft.state import ConfState


class SoleVoter:
    """Decides whether the single-member fast path is safe, and publishes that in shared memory."""

    def __init__(self, shared: RaftStateWriter) -> None:
        self._shared = shared
        self.active = False
        shared.sole_voter = 0

    def activate_if_safe(
        self,
        node: RawNode,
        log: RaftLog,
        conf_state: ConfState,
        applied_index: int,
        term_first_index: int,
    ) -> None:
        """Turn the fast path on if this member leads alone and has applied an entry of its term."""
        if (
            node.is_leader
            # There must be no learner either: a learner may acknowledge a write to its client
            # before this member has applied it.
            and conf_state == ConfState(voters=(node.raft.id,))
            and not log.conf_indexes
            and applied_index >= term_first_index > 0
        ):
            self.active = True
            self._shared.sole_voter = applied_index

    def deactivate(self) -> None:
        """Turn the fast path off. Must be called before a membership change is written or sent."""
        self.active = False
        self._shared.sole_voter = 0
