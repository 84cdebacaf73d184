"""Tracks a Raft cluster's voters and learners, their replication progress, and their votes."""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Final

from trouped.base.records import frozen
from trouped.raft.errors import InvariantError
from trouped.raft.progress import Progress
from trouped.raft.quorum import (
    VoteResult,
    describe_ids,
    joint_committed_index,
    joint_vote_result,
)
from trouped.raft.state import ConfState

NO_MEMBERS: Final[frozenset[int]] = frozenset()


@frozen
class TrackerConfig:
    """The voters and learners of a configuration, as sets.

    Invariants (checked by conf_change.check_invariants):
    - A learner is in neither `voters` nor `voters_outgoing`.
    - `learners_next` is a subset of `voters_outgoing`. These members become learners when the joint
      configuration is left.
    - Outside a joint configuration (`voters_outgoing` is empty), `learners_next` is empty and
      `auto_leave` is False.
    """

    voters: frozenset[int] = NO_MEMBERS
    voters_outgoing: frozenset[int] = NO_MEMBERS
    learners: frozenset[int] = NO_MEMBERS
    learners_next: frozenset[int] = NO_MEMBERS
    auto_leave: bool = False

    def all_voters(self) -> frozenset[int]:
        """Return all voters, including the outgoing voters of a joint configuration."""
        return self.voters | self.voters_outgoing

    def conf_state(self) -> ConfState:
        """Return the configuration as a ConfState, the form stored in snapshots."""
        return ConfState(
            voters=tuple(sorted(self.voters)),
            learners=tuple(sorted(self.learners)),
            voters_outgoing=tuple(sorted(self.voters_outgoing)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )

    def __str__(self) -> str:
        text = f"voters={describe_ids(self.voters)}"
        if self.voters_outgoing:
            text += f"&&{describe_ids(self.voters_outgoing)}"
        if self.learners:
            text += f" learners={describe_ids(self.learners)}"
        if self.learners_next:
            text += f" learners_next={describe_ids(self.learners_next)}"
        if self.auto_leave:
            text += " autoleave"
        return text


class Tracker:
    """A node's active configuration, with the progress and vote of each member.

    Invariants:
    - `progress` has exactly the members of the configuration, in ascending order of id.
    - `progress` is a new dictionary in each term, role and configuration.
    - `singleton` is the id of the only voter, or 0 if there is not exactly one.
    """

    __slots__ = ("config", "max_inflight", "max_inflight_bytes", "progress", "singleton", "votes")

    def __init__(self, max_inflight: int, max_inflight_bytes: int) -> None:
        self.max_inflight = max_inflight
        self.max_inflight_bytes = max_inflight_bytes
        self.votes: dict[int, bool] = {}
        self.config = TrackerConfig()
        self.progress: dict[int, Progress] = {}
        self.singleton = 0

    def switch(self, config: TrackerConfig, progress: Mapping[int, Progress]) -> None:
        """Replace the active set of voters and learners, and their replication progress."""
        self.config = config
        self.progress = {id_: progress[id_] for id_ in sorted(progress)}
        only = len(config.voters) == 1 and not config.voters_outgoing
        self.singleton = next(iter(config.voters)) if only else 0
        members = config.all_voters() | config.learners
        if self.progress.keys() != members:
            raise InvariantError(f"progress of {sorted(self.progress)}, members {config}")

    def committed(self) -> int:
        """Return the highest index that a quorum has acknowledged."""
        if self.singleton:
            return self.progress[self.singleton].match
        matches = {member: progress.match for member, progress in self.progress.items()}
        config = self.config
        return joint_committed_index(config.voters, config.voters_outgoing, matches)

    def quorum_active(self) -> bool:
        """Return whether a quorum has responded since the last quorum check."""
        return self.is_quorum({id_ for id_, each in self.progress.items() if each.recent_active})

    def is_quorum(self, members: Set[int]) -> bool:
        """Return whether `members` include a majority of the voters, in each half if joint."""
        voters, outgoing = self.config.voters, self.config.voters_outgoing
        return 2 * len(voters & members) > len(voters) and (
            not outgoing or 2 * len(outgoing & members) > len(outgoing)
        )

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return whether `votes` wins, loses or is still pending in the active configuration."""
        return joint_vote_result(self.config.voters, self.config.voters_outgoing, votes)

    def reset_votes(self) -> None:
        """Clear the votes for a new election."""
        self.votes = {}

    def record_vote(self, id_: int, granted: bool) -> None:
        """Record a member's vote. A second vote from the same member is ignored."""
        self.votes.setdefault(id_, granted)

    def tally_votes(self) -> tuple[int, int, VoteResult]:
        """Return the numbers of granted and rejected votes, and the election's outcome.

        Votes from learners are not counted.
        """
        voters = [i for i, p in self.progress.items() if not p.is_learner and i in self.votes]
        granted = sum(self.votes[i] for i in voters)
        return granted, len(voters) - granted, self.vote_result(self.votes)
