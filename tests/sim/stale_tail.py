"""A simulated cluster in which a follower learns the commit index before its tail is replaced."""

from __future__ import annotations

from tests.sim.invariants import require
from tests.sim.member import Member
from tests.sim.stalls import ELECTION_SECONDS_MAX, Stalling


class ReturnsWithAStaleTail(Stalling):
    """A deposed leader returns with uncommitted entries, and the network shortens appends."""

    direct_links = False

    def add_member(self, id_: int, founders: list[int]) -> Member:
        self.config["snapshot_catchup_entries"] = 1000  # a snapshot would replace the tail
        return super().add_member(id_, founders)

    def stall(self) -> None:
        leader = self.leader()
        self.world.fault("leader isolated", f"{leader}")
        self.network.partition([leader.id])
        index = self.write(leader)
        require(self.leader_applies(index, ELECTION_SECONDS_MAX), "no second leader")
        self.network.shortening = 0.7
        self.network.heal()
        self.world.run(self.world.now + 2.0)
