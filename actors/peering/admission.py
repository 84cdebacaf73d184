"""Keeps a member out of Raft if it has lost its data or has been removed from the cluster.

A member has lost its data if it starts empty with the name and URLs of one that has run before. Its
vote could elect a leader that lacks entries which this member once acknowledged. So, as in etcd, a
member without Raft history first checks with its peers. A member has history if its term is past
the first one, in which the initial configuration is written and no leader is elected.

The response to the member's first ping says whether the cluster has seen it run
(`MembershipStatus`). Until that response arrives, the member neither sends nor handles Raft
messages, and Raft's clock does not tick. The members of a new cluster find each other in the same
way.

A member that founded its cluster alone knows no peer to check with, even if the cluster has since
grown. If it has lost its data, it exits when the other members contact it
(actors/transport/actor.py).

A member learns of its own removal from its database, or from a peer if it was down at the time. In
the first case it exits only after a short delay, because the client that requested the removal may
be connected to this member.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.storage.fs.failures import LostDataError
from trouped.transport.peers.frame import MembershipStatus

REMOVED_EXIT_CODE: Final = 79
LEAVE_SECONDS: Final = 1.0


class MemberRemovedError(Exception):
    """The member has been permanently removed from its cluster."""

    def __init__(self) -> None:
        super().__init__("the member has been permanently removed from the cluster")


class Admission:
    """Decides whether a member may take part in Raft. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(self, member_id: int, status: Callable[[], int], *, asks: bool) -> None:
        """`status()` returns this member's MembershipStatus as its peers report it.

        `asks` is true if the member has no history, and so must wait for that status.
        """
        self._member_id = member_id
        self._status = status
        self._awaits_status = asks
        self._leave_at: float | None = None

    def granted(self) -> bool:
        """Return whether the member may take part in Raft yet.

        Raises LostDataError if the member has started empty but its peers have seen it run.
        """
        if self._awaits_status:
            status = self._status()
            if status == MembershipStatus.BOOTSTRAPPED:
                raise LostDataError(
                    f"member {self._member_id:x} has already been bootstrapped: this data "
                    "directory is not the one it had. With --unsafe-rejoin it takes part all the "
                    "same, and what was acknowledged with its help may be lost"
                )
            self._awaits_status = status == MembershipStatus.UNKNOWN
        return not self._awaits_status

    def removed(self, now: float) -> None:
        """Schedule the exit, because the database shows that this member has been removed."""
        self._leave_at = now + LEAVE_SECONDS

    def check_removed(self, now: float) -> None:
        """Raise MemberRemovedError if the member has been removed and should exit now."""
        if self._status() == MembershipStatus.REMOVED or (self._leave_at and now >= self._leave_at):
            raise MemberRemovedError
