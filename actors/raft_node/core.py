"""Configures the Raft core: lazy replication, CheckQuorum and flow-control limits."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.policy.link_estimate import WINDOW_BYTES_MAX
from trouped.raft.config import Config, StoredState
from trouped.raft.raw_node import RawNode

MSG_BYTES_MAX: Final = 512 << 10
INFLIGHT_MAX: Final = 512


def make_core(
    member_id: int,
    stored: StoredState,
    *,
    election_ticks: int,
    pre_vote: bool,
    rng: Callable[[int], int],
    reads_back: bool = False,
) -> RawNode:
    """Return a Raft core that starts from the `stored` state.

    One tick is one heartbeat interval. `rng(n)` returns a random integer from 0 to n - 1.
    """
    return RawNode(
        Config(
            id=member_id,
            election_tick=max(2, election_ticks),
            heartbeat_tick=1,
            lazy_replication=True,  # batching/replication.py decides when to send
            reads_back=reads_back,  # catch_up.py
            max_size_per_msg=MSG_BYTES_MAX,
            max_inflight_msgs=INFLIGHT_MAX,
            max_inflight_bytes=MSG_BYTES_MAX,  # until `fit_windows`
            empty_probes=True,
            check_quorum=True,
            pre_vote=pre_vote,
            step_down_on_removal=True,
            rng=rng,
        ),
        stored,
    )


def fit_windows(node: RawNode, window_bytes: Callable[[int], int]) -> None:
    """Limit what is in flight to each follower to the window of its link, if that is known."""
    for member, progress in node.raft.tracker.progress.items():
        if member != node.raft.id:
            progress.inflights.resize(window_bytes(member) or WINDOW_BYTES_MAX)
