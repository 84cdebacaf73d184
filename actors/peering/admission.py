"""Whether a member may take part: not if it has lost its data, and not after it was removed.

A member that begins anew with the name and URLs of one that has been up has lost its data: with its
vote somebody could be elected who lacks what it had acknowledged. So it asks first, as etcd does.
The answer to its transport's first ping tells whether the cluster knows it (wire.Standing),
and until then nothing of raft is heard or said and raft's clock stands still. Members of a new
cluster find each other so.

A history is a term: nobody is elected in the first one, which the configuration was made in. The
founder of a cluster that has grown since knows of nobody to ask; he ends when the others find him
(actors/transport/actor.py).

A member learns of its own removal from its database, or from a peer if it was away meanwhile. It
ends a moment later: the client that had it removed may be one of its own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.storage.fs.failures import LostDataError
from trouped.transport.peers.frame import MembershipStatus

REMOVED_EXIT_CODE: Final = 79
LEAVE_SECONDS: Final = 1.0


class MemberRemovedError(Exception):
    """The member was removed from its cluster, for ever."""

    def __init__(self) -> None:
        super().__init__("the member has been permanently removed from the cluster")


class Admission:
    """See the module docstring. Times are given, CLOCK_MONOTONIC in seconds."""

    def __init__(self, member_id: int, standing: Callable[[], int], *, asks: bool) -> None:
        """`standing()` is what the transport has heard, `asks` says that there is no history."""
        self._member_id = member_id
        self._standing = standing
        self._asks = asks
        self._leave_at: float | None = None

    def granted(self) -> bool:
        """Tell whether it may take part by now. Raises LostDataError if it never may."""
        if self._asks:
            standing = self._standing()
            if standing == MembershipStatus.BOOTSTRAPPED:
                raise LostDataError(
                    f"member {self._member_id:x} has already been bootstrapped: this data "
                    "directory is not the one it had. With --unsafe-rejoin it takes part all the "
                    "same, and what was acknowledged with its help may be lost"
                )
            self._asks = standing == MembershipStatus.UNKNOWN
        return not self._asks

    def removed(self, now: float) -> None:
        """The database says that this member was removed."""
        self._leave_at = now + LEAVE_SECONDS

    def look(self, now: float) -> None:
        """Raise MemberRemovedError when it is time to go."""
        if self._standing() == MembershipStatus.REMOVED or (
            self._leave_at and now >= self._leave_at
        ):
            raise MemberRemovedError
