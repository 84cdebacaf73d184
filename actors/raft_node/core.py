"""Configures the Raft core: lazy replication, CheckQuorum and flow-control limits."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.raft.config import Config, StoredState
from trouped.raft.raw_node import RawNode

MSG_BYTES_MAX: Final = 512 << 10
INFLIGHT_MAX: Final = 512
INFLIGHT_BYTES_MAX: Final = 8 << 20  # so that catching up a follower does not delay heartbeats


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
            max_inflight_bytes=INFLIGHT_BYTES_MAX,
            check_quorum=True,
            pre_vote=pre_vote,
            step_down_on_removal=True,
            rng=rng,
        ),
        stored,
    )
