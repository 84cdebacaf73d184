"""Scenarios in which disks or appliers stall, with bounds on how the leadership reacts."""

from __future__ import annotations

import asyncio
from typing import ClassVar

from tests.sim.scenarios.consensus import append, await_applied
from tests.sim.scenarios.general import Scenario
from trouped.actors.simulated.disk import SYNC_SECONDS

ELECTION_SECONDS = 1.0
HANG_SECONDS = 7.0
SLOW_SECONDS = 40.0
ELECTION_SECONDS_MAX = 60.0


class LeaderStalls(Scenario):
    """One leader after another stalls. A working one must replace it, and stay."""

    flags: ClassVar = {"pre-vote": "true"}  # or a fast follower would depose a leader that it needs

    async def disturb(self) -> None:
        cluster, scheduler = self.cluster, self.world.scheduler
        await asyncio.sleep(self.chance.uniform(2.0, 3.0))
        for kind in self.chance.sample(("sync", "applier", "sync and applier"), 2):
            leader, until = await cluster.await_leader(), scheduler.now + HANG_SECONDS
            self.world.note(f"FAULT stalls the leader's {kind}", leader)
            if "sync" in kind:
                leader.volume.hangs_until = until
            if "applier" in kind:
                leader.freeze("applier", HANG_SECONDS)
            # A leader that is blocked in a sync cannot hand over, and the election may be split.
            seconds = (3 if kind == "applier" else 6) * ELECTION_SECONDS
            await await_applied(cluster, append(leader), seconds)
            successor = cluster.raft.last_leader
            await asyncio.sleep(until + 3 * ELECTION_SECONDS - scheduler.now)
            assert cluster.raft.last_leader == successor, "a working leader was replaced"


class SlowDisks(Scenario):
    """Every sync takes longer than an election timeout. The leader stays until it dies."""

    flags = LeaderStalls.flags
    seconds_max = 200.0

    async def disturb(self) -> None:
        cluster, chance = self.cluster, self.chance
        cluster.plan.value_bytes = 20  # a rollover of the small segments would add syncs
        await asyncio.sleep(chance.uniform(2.0, 3.0))
        seconds = chance.uniform(1.0, 4.0) * ELECTION_SECONDS
        jitter = chance.choice((0.0, 0.5, 0.5)) * seconds
        leader, before = await cluster.await_leader(), cluster.raft.last_leader
        self._set_syncs(cluster.members, seconds, jitter)
        if chance.random() < 0.5:  # the leader always has the worst luck
            self._set_syncs(cluster.members, seconds, 0.0)
            self._set_syncs([leader], seconds + jitter, 0.0)
        await asyncio.sleep(SLOW_SECONDS)
        assert cluster.raft.last_leader == before, "slow members take turns as leader"
        assert cluster.leader is leader, "the leader of slow members steps down"

        await await_applied(cluster, index := append(leader), 3 * (seconds + jitter))
        leader.stop()
        if chance.random() < 0.5:  # a fast candidate has to wait for the votes of the others
            self._set_syncs([chance.choice(cluster.others(leader))], SYNC_SECONDS, 0.0)
        await await_applied(cluster, index + 1, ELECTION_SECONDS_MAX)
        self._set_syncs(cluster.members, SYNC_SECONDS, 0.0)
        leader.start()

    def _set_syncs(self, members, seconds: float, jitter: float) -> None:
        self.world.trace.note(f"FAULT {members} sync in {seconds:.1f} s, plus up to {jitter:.1f} s")
        for member in members:
            member.volume.sync_seconds, member.volume.jitter_seconds = seconds, jitter
