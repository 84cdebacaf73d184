"""Simulated clusters whose disks or appliers stall, with bounds on how the leadership reacts."""

from __future__ import annotations

from tests.sim.cluster import Cluster, Report
from tests.sim.invariants import require
from tests.sim.member import Member
from tests.sim.process import set_sizes

ELECTION_SECONDS = 1.0
HANG_SECONDS = 7.0
SLOW_SECONDS = 40.0
ELECTION_SECONDS_MAX = 60.0


def applied_index(member: Member) -> int:
    return member.database.store.committed.state.progress.applied_index


class RarelyRolls(Member):
    """A member with segments so large that it hardly ever needs the second sync of a rollover."""

    segment_sizes = (1 << 18,)


class Stalling(Cluster):
    """Runs `stall` on a healthy cluster under load, and then the usual faults and checks."""

    member_class = RarelyRolls
    sizes = (3, 3, 5)
    fault_seconds = (1.0,)

    def add_member(self, id_: int, founders: list[int]) -> Member:
        set_sizes(512 << 10, 512)  # with less in flight, slow disks would fall ever further behind
        self.config["pre_vote"] = True  # or a fast follower would depose a leader that it needs
        return super().add_member(id_, founders)

    def stall(self) -> None:
        raise NotImplementedError

    def run(self) -> Report:
        self.think_seconds = 0.4
        for client in self.clients:
            client.start()
        self.world.run(self.world.chance.uniform(4.0, 5.0))
        require(self.leader_applies(1, ELECTION_SECONDS_MAX), "no first leader")
        self.stall()
        return super().run()

    def leader_applies(self, index: int, seconds: float) -> bool:
        """Run until the leader has applied `index`, which its lessor needs to expire leases."""

        def has_applied() -> bool:
            leader = self.leader()
            return leader is not None and applied_index(leader) >= index

        return self.world.run(self.world.now + seconds, has_applied)

    def write(self, member: Member) -> int:
        """Propose an empty entry at the leader, and return its index."""
        process = member.processes["raft-node"]
        with process.running():
            process.actor.core.propose([b""])
        process.poke()
        return process.actor.core.raft.log.last_index


class LeaderStalls(Stalling):
    """One leader after another stalls. A working one must replace it, and stay."""

    def stall(self) -> None:
        world = self.world
        for _ in range(2):
            leader, until = self.leader(), world.now + HANG_SECONDS
            assert leader is not None
            kind = world.chance.choice(("sync", "applier", "both"))
            world.fault("hung disk", f"{leader}: {kind}")
            if kind != "applier":
                leader.disk_hangs_until = until
            if kind != "sync":
                leader.processes["applier"].freeze(HANG_SECONDS)
            index = self.write(leader)
            # A leader that is blocked in a sync cannot hand over, and the election may be split.
            seconds = (3 if kind == "applier" else 6) * ELECTION_SECONDS
            require(self.leader_applies(index, seconds), "a stalled leader stays")
            elections = self.invariants.elections
            world.run(until + 3 * ELECTION_SECONDS)
            require(self.invariants.elections == elections, "a working leader was replaced")


class LeaderKeepsOneFollower(Stalling):
    """The leader of five is cut off with one follower, and has yet to notice its successor."""

    sizes = (5,)

    def stall(self) -> None:
        leader = self.leader()
        assert leader is not None
        others = [member for member in self.members.values() if member is not leader]
        follower, successor = self.world.chance.sample(others, 2)
        self.think_seconds = 0.05
        self.world.run(self.world.now + ELECTION_SECONDS)
        self.world.fault("partition", f"{leader} and {follower}")
        self.network.partition([leader.id, follower.id])
        process = successor.processes["raft-node"]
        with process.running():
            process.actor.core.campaign(force=True)
        process.poke()
        self.world.run(self.world.now + 2 * ELECTION_SECONDS)
        self.network.heal()


class LosesAcknowledgements(Stalling):
    """The acknowledgements of an idle cluster's last entry are lost. It must commit anyway."""

    direct_links = False  # TCP would repeat them

    def run(self) -> Report:
        self.world.run(5.0)
        require(self.leader_applies(1, ELECTION_SECONDS_MAX), "no first leader")
        leader = self.leader()
        for member in self.members.keys() - {leader.id}:
            self.network.cut(member, leader.id)
        index = self.write(leader)
        self.world.run(self.world.now + 0.2)
        self.network.heal()
        require(self.leader_applies(index, ELECTION_SECONDS), "the last entry is never committed")
        return Cluster.run(self)


class AllDisksAreSlow(Stalling):
    """Every sync takes longer than an election timeout. The leader stays until it dies."""

    def stall(self) -> None:
        world, members = self.world, self.members.values()
        seconds = world.chance.uniform(1.0, 4.0) * ELECTION_SECONDS
        jitter = world.chance.choice((0.0, 0.5)) * seconds
        world.fault("slow disk", f"all: {seconds:.1f} s and up to {jitter:.1f} s more")
        for member in members:
            member.least_sync, member.slow_sync = seconds, jitter
        leader, elections = self.leader(), self.invariants.elections
        assert leader is not None
        world.run(world.now + SLOW_SECONDS)
        require(self.invariants.elections == elections, "slow members take turns as leader")

        index = self.write(leader)
        require(self.leader_applies(index, 3 * (seconds + jitter)), "slow disks commit nothing")
        leader.kill(power=False)
        if world.often(0.5):  # a fast candidate has to wait for the votes of the others
            fast = world.chance.choice([member for member in members if member.power])
            fast.least_sync = fast.slow_sync = 0.0
        require(
            self.leader_applies(index + 1, ELECTION_SECONDS_MAX), "slow members elect no leader"
        )
        for member in members:
            member.least_sync = 0.0
