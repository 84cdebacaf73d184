"""Ticks a Raft node, and holds back its election timeout while disks or its applier are slow.

Raft assumes that a sync is much shorter than the election timeout. If it is not, each election
times out before its votes are durable, and the next one discards them. Four rules keep elections
finishing, and keep a stalled member from winning them. They only delay a campaign or a leader's
resignation, so safety does not depend on them.

1. The timer of a follower or candidate stands still during a slow sync, as if the sync blocked it.
   A member whose disk hangs could not become the leader, and never campaigns.
2. A member whose applier is behind lets the others campaign first.
3. A candidate that won its pre-vote, but timed out before a quorum had answered its vote request,
   waits twice as long in its next election. The voters are reachable, so their disks are slow.
4. A leader whose own sync is slow skips some checks of its quorum. Its followers may be blocked in
   equally slow syncs, and another leader would do no better.
"""

from __future__ import annotations

from typing import Final

from trouped.raft.lag import Lag
from trouped.raft.raw_node import RawNode
from trouped.raft.roles import CANDIDATE

SLOW_SYNC_TICKS: Final = 2
BEHIND_TIMEOUTS: Final = 2
"""The head start that other members get under rule 2, in election timeouts."""
DELAY_TIMEOUTS_MAX: Final = 8
"""The longest delay under rules 3 and 4, in election timeouts."""


class ElectionTimer:
    """Passes ticks on to a RawNode, subject to the rules in the module docstring."""

    def __init__(self, node: RawNode) -> None:
        self._node = node
        self._syncs = Lag(SLOW_SYNC_TICKS)
        self._vote_timeouts = 0  # the delay of rule 3
        self._skipped_checks = 0
        self._had_slow_sync = False  # since the leader's last check of its quorum
        self.may_campaign = True
        """False while this member should not campaign ahead of its election timeout."""

    def tick(self, syncs_started: int, syncs_done: int, *, is_applier_behind: bool) -> None:
        """Advance by one tick. The numbers count the driver's requests for a background sync."""
        node, raft = self._node, self._node.raft
        self._syncs.tick(syncs_started, syncs_done)
        is_sync_slow = self._syncs.waited_ticks >= SLOW_SYNC_TICKS
        self.may_campaign = not (is_sync_slow or is_applier_behind)
        if raft.lead:
            self._vote_timeouts = 0
        if node.is_leader:
            self._tick_leader(is_sync_slow=is_sync_slow)
        elif not is_sync_slow:
            self._tick_follower(BEHIND_TIMEOUTS if is_applier_behind else 0)

    def _tick_leader(self, *, is_sync_slow: bool) -> None:
        raft = self._node.raft
        self._had_slow_sync |= is_sync_slow
        if raft.election_elapsed + 1 >= raft.election_timeout:  # this tick checks the quorum
            would_resign = not raft.lead_transferee and not raft.tracker.quorum_active()
            if would_resign and self._had_slow_sync and self._skipped_checks < DELAY_TIMEOUTS_MAX:
                self._skipped_checks += 1
                raft.election_elapsed = 0
            else:
                self._skipped_checks = 0
            self._had_slow_sync = False
        self._node.tick()

    def _tick_follower(self, delay_timeouts: int) -> None:
        raft = self._node.raft
        lacks_answers = (
            raft.state is CANDIDATE
            and raft.pre_vote
            and len(raft.tracker.votes) <= len(raft.tracker.config.voters) // 2
        )
        if lacks_answers:
            delay_timeouts += self._vote_timeouts
        timeout = raft.randomized_election_timeout + delay_timeouts * raft.election_timeout
        if raft.election_elapsed + 1 < timeout:
            self._node.tick_quiesced()
            return
        if lacks_answers:
            self._vote_timeouts = min(2 * self._vote_timeouts + 1, DELAY_TIMEOUTS_MAX)
        self._node.tick()
