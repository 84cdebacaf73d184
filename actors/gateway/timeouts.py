"""Chooses the error for a request that timed out, as etcd's parseProposeCtxErr does.

For a write, the first rule that matches applies:

1. If the request arrived within two election timeouts before the current leader was elected, the
   error blames the previous leader's failure.
2. If a follower was not connected to the leader for the whole duration of the request, or the
   leader was not connected to a quorum, the error blames a lost connection.
3. Any other request gets a plain timeout error.

A linearizable read that times out across a change of leader fails with "leader changed", because
Raft drops pending ReadIndex requests when the leader changes.

The module also decides when to end the streams that require a leader: after three election timeouts
(NO_LEADER_TIMEOUTS) without a leader. It decides when to refuse keep-alives too. For `troupectl
explain`, it remembers when the member had no leader, and when the gateway stalled.
"""

from collections import deque
from math import inf
from typing import Final

from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.environment import env
from trouped.kv.errors import (
    LEADER_CHANGED,
    TIMEOUT,
    TIMEOUT_DUE_TO_CONNECTION_LOST,
    TIMEOUT_DUE_TO_LEADER_FAIL,
    Status,
)
from trouped.policy.renewals import may_have_new_leader

NO_LEADER_TIMEOUTS: Final = 3
PERIODS_KEPT: Final = 64
STALL_SECONDS: Final = 1.3
"""A longer gap between two ticks is a stall, because a gateway rests for at most a second."""


class Timeouts:
    """Tracks leader changes, in order to choose the right error for a request that timed out.

    Times are seconds of CLOCK_MONOTONIC.
    """

    def __init__(self, status: SharedMemberStatus, election_timeout: float) -> None:
        """`election_timeout` is in seconds."""
        self._status = status
        self._election_timeout = election_timeout
        self._leader = status.leader
        self._elected_at = 0.0
        self._led_at: float | None = None
        self._leaderless: deque[tuple[float, float]] = deque(maxlen=PERIODS_KEPT)
        self._checked_at = inf
        self._stalls: deque[tuple[float, float]] = deque(maxlen=PERIODS_KEPT)

    def check_leader(self, now: float) -> None:
        """Record the current leader. Call this on each tick, and when the leader has changed."""
        if now - self._checked_at > STALL_SECONDS:
            self._stalls.append((self._checked_at, now))
        self._checked_at = now
        leader = self._status.leader
        if leader and leader != self._leader and self._led_at is not None:
            self._leaderless.append((now if self._leader else self._led_at, now))
        if leader or self._leader or self._led_at is None:  # the last call may be a rest ago
            self._led_at = now
        if leader and leader != self._leader:
            self._elected_at = now
        self._leader = leader

    def is_leaderless(self, now: float) -> bool:
        """Whether the member has had no leader for NO_LEADER_TIMEOUTS election timeouts.

        The gateway then ends the streams whose clients have asked to require a leader.
        """
        limit = NO_LEADER_TIMEOUTS * self._election_timeout
        return self._led_at is not None and now - self._led_at >= limit

    def is_cut_off(self, now: float) -> bool:
        """Whether this member cannot renew leases, while another one may be able to.

        A leader whose disk hangs does not learn that it has been replaced. Its clients must move
        before their leases expire, which the request timeout would not leave them time for.
        """
        status = self._status
        if status.leader == status.member_id:
            expired_seconds = (env.boottime_ns() - status.raft.lease_deadline_ns) / 1e9
            if expired_seconds < self._election_timeout:
                return False
        elif status.leader or not self.is_leaderless(now):
            return False
        voters = {*status.members} - {*status.learners}
        active = [peer for peer in status.transport.peers() if peer.active_since_ns]
        return may_have_new_leader(
            len(voters),
            [peer.applied_index for peer in active if peer.id in voters],
            max(status.committed_index, status.raft.early_index),
        )

    def leaderless_periods(self, now: float) -> list[tuple[float, float]]:
        """Return the start and end of the latest times without a leader. Any thread may call it.

        A direct change from one leader to another is such a time, of length 0.
        """
        current = [] if self._leader or self._led_at is None else [(self._led_at, now)]
        return [*self._leaderless, *current]

    def stalls(self, now: float) -> list[tuple[float, float]]:
        """Return the start and end of the latest times without a tick. Any thread may call it."""
        current = [(self._checked_at, now)] if now - self._checked_at > STALL_SECONDS else []
        return [*self._stalls, *current]

    def of_proposal(self, start: float) -> Status:
        """Return the error for a proposal that was made at `start` and has timed out."""
        lost_at = self._elected_at - 2 * self._election_timeout
        if lost_at < start < self._elected_at:
            return TIMEOUT_DUE_TO_LEADER_FAIL
        if not self._leader or self._is_connected(start):
            return TIMEOUT
        return TIMEOUT_DUE_TO_CONNECTION_LOST

    def of_read(self, start: float) -> Status:
        """Return the error for a linearizable read that began at `start` and has timed out."""
        return LEADER_CHANGED if start < self._elected_at else TIMEOUT

    def _is_connected(self, start: float) -> bool:
        """Whether this member has been connected to the leader without interruption since `start`.

        On the leader itself, whether it has been connected to a quorum.
        """
        since = self._status.peers.active_since()
        if self._leader != self._status.member_id:
            return 0 < since.get(self._leader, 0) <= start * 1e9
        voters = since.keys() - self._status.learners
        held = 1 + sum(0 < since[voter] <= start * 1e9 for voter in voters)
        return held > (len(voters) + 1) // 2
