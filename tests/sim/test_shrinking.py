"""A two-member cluster shrinks to one, which loses power just after the other has stopped."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.sim.cluster import Cluster
from tests.sim.process import installed
from trouped.actors.peering.member_proposals import proposal_for
from trouped.kv.cluster import Member as Facts
from trouped.kv.cluster import MemberChange

PATIENCE_SECONDS = 20.0


def reached(cluster: Cluster, condition: Callable[[], bool], seconds: float) -> bool:
    world = cluster.world
    end = world.now + seconds
    while not condition() and world.now < end:
        world.run(world.now + 0.01)
    return condition()


def a_pair(seed: int) -> Cluster:
    """Return members 1 and 2 of a new cluster, one of which leads."""
    cluster = Cluster(seed)
    for member in cluster.members.values():
        member.kill(power=False)
    cluster.members.clear()
    for id_ in (1, 2):
        cluster.add_member(id_, [1, 2])
    assert reached(cluster, lambda: cluster.leader() is not None, PATIENCE_SECONDS)
    return cluster


@pytest.mark.parametrize("seed", range(8))
def test_the_remaining_member_leads_after_a_power_loss(seed: int) -> None:
    with installed():
        cluster = a_pair(seed)
        gone, left = cluster.members[1], cluster.members[2]

        def is_removed() -> bool:
            return gone.id not in left.database.store.committed.state.members

        while not is_removed():
            for member in cluster.members.values():
                process = member.processes["raft-node"]
                with process.running():
                    process.actor.propose_change(proposal_for(MemberChange("remove", Facts(1), 77)))
                process.poke()
            reached(cluster, is_removed, 0.5)

        gone.kill(power=False)
        left.kill(power=True)
        left.start_all()

        assert reached(cluster, lambda: cluster.leader() is left, PATIENCE_SECONDS)
