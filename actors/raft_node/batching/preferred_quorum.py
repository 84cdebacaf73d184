"""Chooses the followers that the leader contacts first: just enough to form a quorum.

The other followers are spare. No commit waits for them, so their messages may be delayed and merged
(delay_policy.py). If a preferred follower does not answer in time, a spare one replaces it.
"""

from __future__ import annotations

from trouped.raft.progress import REPLICATE
from trouped.raft.raw_node import RawNode
from trouped.raft.tracker import TrackerConfig


class PreferredQuorum:
    """Ranks the other voters, so that the leader can send first to just enough for a quorum.

    The remaining peers are called spare, and messages to them may be delayed.
    """

    def __init__(self, node: RawNode, member_id: int) -> None:
        self._node = node
        self._id = member_id
        self._config: TrackerConfig | None = None
        self._order: list[int] = []
        self._needed = 0

    @property
    def committed(self) -> int:
        """The commit index."""
        return self._node.raft.log.committed

    @property
    def confirmed(self) -> int:
        """The number of ReadIndex rounds that a quorum has confirmed in this term."""
        return self._node.raft.read_only.confirmed

    def follows(self, member: int) -> bool:
        """Return whether a peer is in the replicate state, so that a MsgApp is not a probe."""
        progress = self._node.raft.tracker.progress.get(member)
        return self._node.is_leader and progress is not None and progress.state is REPLICATE

    def is_spare(self, member: int) -> bool:
        """Return whether a quorum is expected without this peer.

        Always returns False in a joint configuration.
        """
        config = self._node.raft.tracker.config
        if config.voters_outgoing:
            return False
        if config is not self._config:
            self._config, voters = config, sorted(config.voters)
            known = [each for each in self._order if each in config.voters]
            self._order = known + [each for each in voters if each not in (*known, self._id)]
            self._needed = len(voters) // 2 + (self._id not in config.voters)
        return member not in self._order[: self._needed]

    def missed(self, member: int) -> None:
        """Make a peer the most preferred, because a quorum was not reached in time without it."""
        if member in self._order:
            self._order.remove(member)
            self._order.insert(0, member)
