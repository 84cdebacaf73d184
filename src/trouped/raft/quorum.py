"""Computes commit indexes and vote results for majority and joint quorums (Raft paper, 6).

A majority configuration is a set of voter ids. A joint configuration is two such sets, and needs a
majority in both. An empty set agrees to everything, so a joint configuration with an empty half
behaves like its other half.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Final

INFINITY: Final = (1 << 64) - 1
"""The index committed by an empty configuration."""


class VoteResult(IntEnum):
    """The outcome of a vote so far."""

    PENDING = 1
    LOST = 2
    WON = 3

    def __str__(self) -> str:
        return f"Vote{self.name.capitalize()}"


def majority_committed_index(voters: Collection[int], acked: Mapping[int, int]) -> int:
    """Return the highest index that a majority of `voters` has acknowledged.

    A voter that is missing from `acked` counts as having acknowledged index 0.
    """
    if not voters:
        return INFINITY
    indexes = sorted([acked.get(voter, 0) for voter in voters])
    return indexes[(len(voters) - 1) // 2]


def majority_vote_result(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return whether a vote is won, lost or pending. Voters not in `votes` have yet to vote."""
    if not voters:
        return VoteResult.WON
    quorum = len(voters) // 2 + 1
    granted = missing = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            missing += 1
        elif vote:
            granted += 1
    if granted >= quorum:
        return VoteResult.WON
    if granted + missing >= quorum:
        return VoteResult.PENDING
    return VoteResult.LOST


def joint_committed_index(
    incoming: Collection[int], outgoing: Collection[int], acked: Mapping[int, int]
) -> int:
    """Return the highest index acknowledged by a majority of both `incoming` and `outgoing`."""
    index = majority_committed_index(incoming, acked)
    return min(index, majority_committed_index(outgoing, acked)) if outgoing else index


def joint_vote_result(
    incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Return the outcome of a vote in a joint configuration.

    The vote is won if it is won among both the `incoming` and the `outgoing` voters, and lost if it
    is lost among either.
    """
    one = majority_vote_result(incoming, votes)
    other = majority_vote_result(outgoing, votes)
    if one == other:
        return one
    if VoteResult.LOST in (one, other):
        return VoteResult.LOST
    return VoteResult.PENDING


def describe_ids(voters: Collection[int]) -> str:
    """Format ids in ascending order and in hexadecimal, for example as `(1 2 a)`."""
    return "(" + " ".join(f"{voter:x}" for voter in sorted(voters)) + ")"


def describe(voters: Collection[int], acked: Mapping[int, int]) -> str:
    """Return a text bar chart of the log indexes that the voters have acknowledged.

    The length of a voter's bar is the number of voters that have acknowledged a lower index.
    """
    count = len(voters)
    if count == 0:
        return "<empty majority quorum>"
    ranked = sorted((acked.get(voter, 0), voter) for voter in voters)
    bars: dict[int, int] = {}
    for rank, (index, voter) in enumerate(ranked):
        before = ranked[rank - 1]
        tied = rank == 0 or before[0] == index
        bars[voter] = (bars[before[1]] if rank else 0) if tied else rank
    lines = [" " * count + "    idx"]
    for voter in sorted(voters):
        bar = bars[voter]
        drawn = "x" * bar + ">" + " " * (count - bar) if voter in acked else "?" + " " * count
        lines.append(f"{drawn} {acked.get(voter, 0):5d}    (id={voter:x})")
    return "\n".join(lines) + "\n"
