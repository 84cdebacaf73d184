"""Ticks a Raft node, and holds back its election timeout while disks or its applier are slow.

Raft assumes that a sync is much shorter than the election timeout. If it is not, each election
times out before its votes are durable, and the next one discards them. Three rules keep elections
finishing, and keep a stalled member from winning them. They only delay a campaign or a leader's
resignation, so safety does not depend on them.

1. The timer of a follower or candidate stands still during a slow sync, as if the sync blocked it.
   A member whose disk hangs could not become the leader, and never campaigns.
2. A member whose applier is behind lets the others campaign first.
3. A leader or candidate that has not heard from a quorum waits a few more timeouts if the silent
   voters still answer pings. They are probably syncing, and a new term would need further syncs.
   The candidate repeats its vote request meanwhile, in case it was lost.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from trouped.raft.lag import Lag
from trouped.raft.quorum import VoteResult
from trouped.raft.raw_node import RawNode
from trouped.raft.roles import CANDIDATE, CampaignType

SLOW_SYNC_TICKS: Final = 2
HEAD_START_TIMEOUTS: Final = 2
"""The delay under rule 2, in election timeouts."""
EXTENSIONS_MAX: Final = 8
"""How many timeouts in a row rule 3 may ignore."""


class ElectionTimer:
    """Passes ticks on to a RawNode, subject to the rules in the module docstring."""

    def __init__(self, node: RawNode, reachable: Callable[[], Collection[int]]) -> None:
        """`reachable()` returns the peers that have answered a ping within an election timeout."""
        self._node = node
        self._reachable = reachable
        self._syncs = Lag(SLOW_SYNC_TICKS)
        self._extensions = 0
        self._term = 0  # in which the extensions were granted
        self.may_campaign = True
        """False while this member should not campaign ahead of its election timeout."""

    def tick(self, syncs_started: int, syncs_done: int, *, is_applier_behind: bool) -> None:
        """Advance by one tick. The numbers count the driver's requests for a background sync."""
        self._syncs.tick(syncs_started, syncs_done)
        is_sync_slow = self._syncs.waited_ticks >= SLOW_SYNC_TICKS
        self.may_campaign = not (is_sync_slow or is_applier_behind)
        if self._node.is_leader:
            self._tick_leader()
        elif not is_sync_slow:
            self._tick_follower(HEAD_START_TIMEOUTS if is_applier_behind else 0)

    def _tick_leader(self) -> None:
        raft = self._node.raft
        if raft.election_elapsed + 1 >= raft.election_timeout and not raft.lead_transferee:
            progress = raft.tracker.progress
            self._extend_for_slow_voters(
                [peer for peer in progress if progress[peer].recent_active]
            )
        self._node.tick()

    def _tick_follower(self, delay_timeouts: int) -> None:
        raft = self._node.raft
        timeout = raft.randomized_election_timeout + delay_timeouts * raft.election_timeout
        if raft.election_elapsed + 1 < timeout:
            self._node.tick_quiesced()
        elif raft.state is CANDIDATE and self._extend_for_slow_voters(raft.tracker.votes):
            raft.request_votes(CampaignType.ELECTION)
        else:
            self._node.tick()

    def _extend_for_slow_voters(self, heard: Collection[int]) -> bool:
        """Restart the timeout that is about to expire if rule 3 applies. Return whether it does."""
        raft = self._node.raft
        extensions = self._extensions if raft.term == self._term else 0
        self._extensions, self._term = 0, raft.term
        if self._is_quorum(heard) or extensions >= EXTENSIONS_MAX:
            return False
        if not self._is_quorum({raft.id, *heard, *self._reachable()}):
            return False
        self._extensions = extensions + 1
        raft.election_elapsed = 0
        return True

    def _is_quorum(self, members: Collection[int]) -> bool:
        return self._node.raft.tracker.vote_result(dict.fromkeys(members, True)) is VoteResult.WON
