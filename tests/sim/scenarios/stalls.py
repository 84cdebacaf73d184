"""Scenarios in which disks or appliers stall, with bounds on how the leadership reacts."""

import asyncio
from contextlib import suppress
from typing import ClassVar

from tests.sim.client import Client
from tests.sim.faults import membership
from tests.sim.scenarios.consensus import append, await_applied
from tests.sim.scenarios.general import Scenario
from trouped.actors.raft_node import log as raft_log
from trouped.actors.simulated.disk import SYNC_SECONDS
from trouped.kv.errors import NO_LEADER

ELECTION_SECONDS = 1.0
HANG_SECONDS = 7.0
SLOW_SECONDS = 40.0
ELECTION_SECONDS_MAX = 60.0
STALLS = {
    "applier": "the applier is",
    "transport gateway-0": "the transport makes no progress",
    "lessor": "the lessor makes no progress",
}
"""The actors that hang, and the reason that their leader gives for handing over."""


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
        await self._renew_at(leader, SLOW_SECONDS)
        assert cluster.raft.last_leader == before, "slow members take turns as leader"
        assert cluster.leader is leader, "the leader of slow members steps down"

        await await_applied(cluster, index := append(leader), 3 * (seconds + jitter))
        leader.stop()
        if chance.random() < 0.5:  # a fast candidate has to wait for the votes of the others
            self._set_syncs([chance.choice(cluster.others(leader))], SYNC_SECONDS, 0.0)
        await await_applied(cluster, index + 1, ELECTION_SECONDS_MAX)
        self._set_syncs(cluster.members, SYNC_SECONDS, 0.0)
        leader.start()

    async def _renew_at(self, leader, seconds: float) -> None:
        """Some clients give their leases up after "no leader", so a working one never says so."""
        holder = Client(self.cluster, "holder", member=leader, patience_seconds=8.0)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while True:
                    renewal = holder.call("Lease/LeaseKeepAlive", ID=1)
                    (outcome,) = await asyncio.gather(renewal, return_exceptions=True)
                    assert NO_LEADER.text not in str(outcome), "a slow leader sends holders away"
                    await asyncio.sleep(1.0)

    def _set_syncs(self, members, seconds: float, jitter: float) -> None:
        self.world.trace.note(f"FAULT {members} sync in {seconds:.1f} s, plus up to {jitter:.1f} s")
        for member in members:
            member.volume.sync_seconds, member.volume.jitter_seconds = seconds, jitter


class _Quiet(Scenario):
    sizes = (3,)
    flags = LeaderStalls.flags

    def workloads(self, cluster) -> list:
        return []


class StalledActors(_Quiet):
    """A leader whose actors hang hands over once, says why, and its successor expires leases."""

    flags = _Quiet.flags | {"experimental-direct-peer-links": "true"}  # or Raft would stall too

    async def disturb(self) -> None:
        cluster, until = self.cluster, self.world.until
        for lease, (actors, reason) in enumerate(STALLS.items(), 1):
            await asyncio.sleep(3.0)
            leader, term = cluster.raft.last_leader
            client = Client(cluster, "client", member=cluster.others(leader)[0])
            for actor in actors.split():
                leader.freeze(actor, 30.0)
            await client.call("Lease/LeaseGrant", ID=lease, TTL=2)

            await until("a handover", lambda old=term: cluster.raft.last_leader[1] > old, 8.0)
            await until("the lease expires", lambda id_=lease: id_ in cluster.history.revoked_at, 5)
            assert leader.has_logged(reason)
            assert cluster.raft.last_leader[1] == term + 1, "a working leader was replaced"
            leader.stop()
            leader.start()


class StallDuringRemoval(_Quiet):
    """A stalled leader has yet to apply the removal of its most advanced follower."""

    sizes = (5,)
    flags = _Quiet.flags | {"strict-reconfig-check": "false"}

    async def disturb(self) -> None:
        await asyncio.sleep(3.0)
        cluster, (leader, term) = self.cluster, self.cluster.raft.last_leader
        leaving = max(cluster.others(leader), key=lambda one: one.id)  # it would win a tie
        leader.freeze("applier", HANG_SECONDS)
        append(leader)
        await asyncio.sleep(0.5)
        for member in cluster.others(leader):  # so that none acts on the removal
            member.freeze("applier", 1.3)
        operator = Client(cluster, "operator", member=cluster.others(leader)[0])
        removal = asyncio.create_task(operator.call("Cluster/MemberRemove", ID=leaving.id))
        await self.world.until(
            "the leader has the removal", lambda: leader.node.raft.log.conf_indexes
        )

        await self.world.until("a handover", lambda: cluster.raft.last_leader[1] > term, 5.0)
        assert not leader.has_logged(f"'transferee-member-id': '{leaving.id:x}'"), "it was leaving"
        await asyncio.gather(removal, return_exceptions=True)
        await membership.remove(leaving)


class WriteAfterRemoval(_Quiet):
    """A write that follows its member's removal in the Raft log fails, and crashes no gateway."""

    sizes = (3,)
    flags = _Quiet.flags | {"strict-reconfig-check": "false"}

    async def disturb(self) -> None:
        await asyncio.sleep(3.0)
        cluster, leader = self.cluster, await self.cluster.await_leader()
        leaving = cluster.others(leader)[0]
        for member in cluster.members:  # so that none acts on the removal
            member.freeze("applier", 0.8)
        operator = Client(cluster, "operator", member=leader)
        removal = asyncio.create_task(operator.call("Cluster/MemberRemove", ID=leaving.id))
        await self.world.until(
            "the leader has the removal", lambda: leader.node.raft.log.conf_indexes
        )

        write = Client(cluster, "client", member=leaving).call("KV/Put", key=b"late")
        (outcome,) = await asyncio.gather(write, return_exceptions=True)

        assert "server stopped" in str(outcome), outcome
        await asyncio.gather(removal, return_exceptions=True)
        await membership.remove(leaving)


class HungFollower(_Quiet):
    """A follower whose applier hangs stops taking entries, so that they do not fill its disk."""

    BACKLOG_BYTES = 50_000

    async def disturb(self) -> None:
        raft_log.MEMORY_BYTES_MAX = self.BACKLOG_BYTES  # each run has its own process
        leader = await self.cluster.await_leader()
        follower = self.cluster.others(leader)[0]
        client = Client(self.cluster, "client", member=leader)
        follower.freeze("applier", HANG_SECONDS)
        await client.insist("KV/Put", key=b"first")
        await follower.await_log("the applier is behind")
        for _ in range(40):
            await client.insist("KV/Put", key=b"k", value=bytes(self.BACKLOG_BYTES // 10))
            await asyncio.sleep(0.05)

        log = follower.node.raft.log
        assert log.last_index - log.applied < 20, "its backlog grows"
