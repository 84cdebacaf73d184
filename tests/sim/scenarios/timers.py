"""Scenarios without random faults, in which several actors wait for timers."""

import asyncio
from typing import ClassVar

from tests.sim.client import Client
from tests.sim.faults.nemesis import strike
from tests.sim.member import Member
from tests.sim.scenarios.general import Scenario
from tests.sim.workloads.leases import Leases
from tests.sim.workloads.users import enable_auth
from trouped.actors.compactor.backup_hold import HOLD_SECONDS
from trouped.actors.lessor import actor as lessor
from trouped.actors.metrics.layout import ArchiverMetric, CompactorMetric
from trouped.etcdpb.rpc_pb2 import CORRUPT, NOSPACE
from trouped.kv.errors import INVALID_AUTH_TOKEN
from trouped.net.client.errors import CallError
from trouped.policy.lease_expiry import SECOND_NS


class LateCompaction(Scenario):
    """A compaction within a long --backup-interval leaves no gap in the backup."""

    sizes = (1,)
    flags: ClassVar = {"backup-interval": "1h"}

    async def run(self) -> None:
        (member,), client = self.cluster.members, Client(self.cluster, "client")
        self.cluster.plan.has_backup = True
        await self.begin()
        await self.world.until(
            "a snapshot is archived", lambda: member.metric("archiver", ArchiverMetric.SNAPSHOT_MS)
        )
        for _ in range(3):
            revision = (await client.call("KV/Put", key=b"k")).header.revision
        await asyncio.sleep(HOLD_SECONDS + 0.5)

        await client.insist("KV/Compact", "compacted", revision=revision, physical=True)

        await asyncio.sleep(2 * HOLD_SECONDS)
        assert member.metric("archiver", ArchiverMetric.REVISION) == revision, "no upload"
        assert not member.metric("archiver", ArchiverMetric.GAPS), "the backup has a gap"


class StuckTransport(Scenario):
    """A lease outlives a stuck transport on the leader, through which no renewal could arrive."""

    sizes = (3,)
    flags: ClassVar = {"experimental-direct-peer-links": "true"}

    async def run(self) -> None:
        await self.begin()
        await asyncio.sleep(2.0)
        leader, history = await self.cluster.await_leader(), self.cluster.history
        client = Client(self.cluster, "client", member=leader)
        await client.call("Lease/LeaseGrant", ID=7, TTL=3)
        await client.call("KV/Put", key=b"held", lease=7)

        leader.freeze("transport", 4.1)  # after 6 s the leader would hand over
        await asyncio.sleep(4.0)

        assert (await client.call("Lease/LeaseTimeToLive", ID=7)).TTL >= 0, "the lease has expired"
        await self.world.until("the lease expires", lambda: not history.get(b"held"), 5.0)

        def has_current_indexes() -> bool:
            applied = {peer.id: peer.applied_index for peer in leader.transport.peers()}
            return applied == {one.id: one.applied_index for one in self.cluster.others(leader)}

        await self.world.until("the transport reports on the peers", has_current_indexes, 2.0)


class ForeignAlarms(Scenario):
    """--manage-space clears an unknown member's alarm, and does nothing during a CORRUPT one."""

    sizes = (1,)
    flags: ClassVar = {
        "manage-space": "true",
        "manage-space-keep": "0s",
        "quota-backend-bytes": 1 << 20,
    }

    async def run(self) -> None:
        (member,), history = self.cluster.members, self.cluster.history
        await self.begin()
        await self._raise(42, NOSPACE)
        await self.world.until("the alarm is cleared", lambda: not history.alarms, 5.0)
        before = self._actions()
        assert before["ALARMS_CLEARED"]

        await self._raise(member.id, CORRUPT)
        await self._raise(member.id, NOSPACE)
        await asyncio.sleep(30.0)

        assert history.alarms == {(member.id, CORRUPT), (member.id, NOSPACE)}
        assert self._actions() == before

    async def _raise(self, owner: int, alarm: int) -> None:
        client = Client(self.cluster, "operator")
        await client.call("Maintenance/Alarm", action="ACTIVATE", memberID=owner, alarm=alarm)

    def _actions(self) -> dict[str, int]:
        (member,), names = (
            self.cluster.members,
            ("COMPACTIONS", "DEFRAGMENTATIONS", "ALARMS_CLEARED"),
        )
        return {
            name: member.metric("compactor", CompactorMetric[f"SPACE_{name}"]) for name in names
        }


class UnusedToken(Scenario):
    """A token lasts while it is used, and then expires."""

    sizes = (1,)
    flags: ClassVar = {"auth-token-ttl": 10, "bcrypt-cost": 4}

    async def run(self) -> None:
        await self.begin()
        await enable_auth(client := Client(self.cluster, "root"))
        for pause in (9, 9, 9, 15):
            await client.call("KV/Range", key=b"k")
            await asyncio.sleep(pause)

        (answer,) = await asyncio.gather(client.call("KV/Range", key=b"k"), return_exceptions=True)
        assert isinstance(answer, CallError), "the token is still valid"
        assert answer.text == INVALID_AUTH_TOKEN.text


class RevokedAtAFollower(Scenario):
    """A follower does not renew a lease that it has revoked before the leader has."""

    sizes = (3,)

    async def run(self) -> None:
        await self.begin()
        await asyncio.sleep(2.0)
        cluster = self.cluster
        leader = await cluster.await_leader()
        holder, other = (
            Client(cluster, "client", member=member, patience_seconds=8.0)
            for member in cluster.others(leader)
        )
        await holder.insist("Lease/LeaseGrant", "exists", ID=1, TTL=60)
        assert (await holder.call("Lease/LeaseKeepAlive", ID=1)).TTL == 60

        leader.freeze("applier", 0.5)
        await holder.call("Lease/LeaseRevoke", ID=1)
        renewed, left = await asyncio.gather(
            holder.call("Lease/LeaseKeepAlive", ID=1), other.call("Lease/LeaseTimeToLive", ID=1)
        )
        assert not renewed.TTL, "a lease is renewed after its revocation"
        assert left.TTL == -1, "a lease has time left after its revocation"

        await other.call("Lease/LeaseGrant", ID=1, TTL=30)
        assert (await holder.call("Lease/LeaseKeepAlive", ID=1)).TTL == 30


class OldLessor(Scenario):
    """Leases that are kept alive outlive frozen lessors and deposed leaders (etcd #15247)."""

    sizes = (3,)
    flags: ClassVar = {"pre-vote": "true"}
    TTL = 4

    async def run(self) -> None:
        await self.begin()
        await asyncio.sleep(2.0)
        cluster, client = self.cluster, Client(self.cluster, "client")
        await client.insist("Lease/LeaseGrant", "exists", ID=1, TTL=self.TTL)
        keepers = [asyncio.create_task(self._keep(member)) for member in cluster.members]
        for actor in self.chance.sample(("raft-node", "lessor"), 2):
            (await cluster.await_leader()).freeze(actor, self.TTL + 1)
            await asyncio.sleep(2 * self.TTL + 1)
        for _ in range(4):
            leader = await cluster.await_leader()
            target = self.chance.choice(cluster.others(leader)).id
            operator = Client(cluster, "operator", member=leader)
            await operator.call("Maintenance/MoveLeader", targetID=target)
        await asyncio.sleep(2 * self.TTL)
        assert not cluster.history.revoked_at, "a lease that is kept alive has expired"

        for keeper in keepers:
            keeper.cancel()
        await self.world.until("it expires", lambda: cluster.history.revoked_at, self.TTL + 1)

    async def _keep(self, member: Member) -> None:
        client = Client(self.cluster, "keeper", member=member, patience_seconds=1.0)
        while True:
            await client.insist("Lease/LeaseKeepAlive", ID=1)
            await asyncio.sleep(1.0)


class LongLeases(Scenario):
    """Leases that are checkpointed last as long as they were promised, through any faults."""

    sizes = (1, 3, 3)

    def workloads(self, cluster) -> list:
        return [Leases(Client(cluster, "holder"), ttls=(3, 5), pause_seconds=0.8)]

    async def begin(self) -> None:
        lessor.CHECKPOINT_NS = SECOND_NS  # each run has its own process
        await super().begin()

    async def disturb(self) -> None:
        faults = asyncio.create_task(strike(self.cluster, self.draw_faults(4, 10), 20.0))
        while not faults.done():
            await asyncio.sleep(0.5)
            stored = map(self.cluster.history.lease, self.cluster.history.granted)
            self.world.counts["lease checkpointed"] += any(
                lease and lease.remaining_ttl for lease in stored
            )
        await faults


class RestlessLeader(Scenario):
    """A lease expires although the leader changes more often than its TTL, but never early."""

    sizes = (3,)
    TTL = 12

    async def run(self) -> None:
        lessor.CHECKPOINT_NS = SECOND_NS  # each run has its own process
        await self.begin()
        cluster, client = self.cluster, Client(self.cluster, "client")
        await client.insist("Lease/LeaseGrant", "exists", ID=1, TTL=self.TTL)
        await asyncio.sleep(self.TTL / 2)
        promised_until = cluster.scheduler.now + self.TTL
        assert (await client.insist("Lease/LeaseKeepAlive", ID=1)).TTL == self.TTL

        while not cluster.history.revoked_at:
            assert cluster.scheduler.now < promised_until + 2 * self.TTL, "the lease never ends"
            leader = await cluster.await_leader()
            target = self.chance.choice(cluster.others(leader)).id
            operator = Client(cluster, "operator", member=leader)
            await operator.insist("Maintenance/MoveLeader", "not leader", targetID=target)
            await asyncio.sleep(self.TTL / 2)
        assert cluster.history.revoked_at[1] >= promised_until, "the lease has ended early"
