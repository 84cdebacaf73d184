"""How long the raft node may delay each kind of outgoing Raft message.

A delayed message is usually superseded by a later one, or merged with it. That saves every member a
round of messages, and so CPU time. Raft's safety does not depend on when a message arrives.

A peer is *spare* if the leader expects a quorum without it (preferred_quorum.py). A peer *has
clients* for CLIENTS_SECONDS after it forwards a proposal or a read (client_activity.py).

    Message                  Peer                       Delay                  Why it can wait
    MsgApp with entries      needed, or has clients     none
                             spare                      SPARE_SECONDS (1)      commits without it
    MsgApp, commit only      forwarded these entries    none
                             has clients                COMMIT_SECONDS         the next entries
                             other                      SPARE_SECONDS          carry the commit too
    heartbeat for ReadIndex  spare, or reading (2)      CONFIRM_SECONDS (3)    others confirm first
    repeated MsgAppResp      commit index has advanced  COMMIT_REPEAT_SECONDS  needed only if the
                             other                      REPEAT_SECONDS         first one was lost

All other messages are sent at once, and so is a delayed MsgApp that exceeds SPARE_BYTES_MAX.

1. The delay restarts while entries keep committing without the peer, up to SPARE_SECONDS_MAX.
2. The peer has just sent a ReadIndex request while CPUs are busy. Its next request will confirm
   leadership as well (raft/read_only.py).
3. The heartbeat is dropped if its reads are confirmed meanwhile. Every peer still receives one
   heartbeat per heartbeat interval.
"""

from __future__ import annotations

from typing import Final, Protocol

COMMIT_SECONDS: Final = 0.002
SPARE_SECONDS: Final = 0.02
SPARE_SECONDS_MAX: Final = 0.1
CONFIRM_SECONDS: Final = 0.01
REPEAT_SECONDS: Final = 0.01
COMMIT_REPEAT_SECONDS: Final = 0.05
CLIENTS_SECONDS: Final = 1.0
SPARE_BYTES_MAX: Final = 256 << 10


class Followers(Protocol):
    """The view of Raft's state that the leader uses to decide which messages it may delay.

    It gives the commit index, the number of confirmed ReadIndex rounds, and for each follower
    whether it is replicating normally and whether it is needed for a quorum. preferred_quorum.py
    implements it.
    """

    @property
    def committed(self) -> int:
        """The commit index."""

    @property
    def confirmed(self) -> int:
        """The number of ReadIndex rounds that a quorum has confirmed."""

    def follows(self, member: int) -> bool:
        """Return whether a peer is in the replicate state, so that a MsgApp is not a probe."""

    def is_spare(self, member: int) -> bool:
        """Return whether a quorum is expected without this peer."""

    def missed(self, member: int) -> None:
        """Record that a quorum was not reached in time while messages to this peer were delayed."""


class DelayPolicy:
    """Computes the delay of a message to a peer. It has no clock, and holds no messages."""

    def __init__(self, followers: Followers, heartbeat_seconds: float) -> None:
        self._followers = followers
        self._heartbeat_gap_seconds = 0.9 * heartbeat_seconds

    def append_delay(
        self, member: int, size: int, *, has_entries: bool, has_clients: bool, is_awaited: bool
    ) -> float:
        """Return the seconds that a MsgApp with `size` bytes of entries may wait.

        `is_awaited` means that the message announces the commit of proposals that the peer
        forwarded.
        """
        if is_awaited or size > SPARE_BYTES_MAX:
            return 0.0
        if has_clients:
            return 0.0 if has_entries else COMMIT_SECONDS
        return 0.0 if has_entries and not self._followers.is_spare(member) else SPARE_SECONDS

    def heartbeat_delay(
        self, member: int, seconds_since_last: float, *, confirms_reads: bool, is_reading: bool
    ) -> float:
        """Return the seconds that a heartbeat may wait."""
        recent = seconds_since_last < self._heartbeat_gap_seconds
        dispensable = is_reading or self._followers.is_spare(member)
        return CONFIRM_SECONDS if confirms_reads and recent and dispensable else 0.0

    @staticmethod
    def repeat_delay(*, commit_advanced: bool) -> float:
        """Return the seconds that a MsgAppResp may wait if it equals the previous one."""
        return COMMIT_REPEAT_SECONDS if commit_advanced else REPEAT_SECONDS
