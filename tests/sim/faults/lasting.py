"""Faults of three healthy members, each with what the cluster must achieve while it lasts."""

import asyncio
from contextlib import nullcontext, suppress
from math import inf
from unittest.mock import patch

from tests.sim.client import Client, prefix
from tests.sim.cluster import Cluster
from tests.sim.faults.links import all_links, changed, cut_off, links_around
from tests.sim.member import Member
from trouped.actors.gateway import resources
from trouped.actors.metrics.backup_lag import lag_seconds
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.net.client.errors import CallError

THIN = {"bytes_per_second": 250_000}
PLACEMENT_SECONDS = 40.0
SCARCE_MEMORY_BYTES = 128 << 20
"""It leaves a gateway 16 MiB for its clients."""


def _without_entries(member: Member):
    return changed(links_around(member), packet_bytes_max=4000)


async def _roles(cluster: Cluster) -> list[Member]:
    """Return the leader, and then the followers."""
    await asyncio.sleep(3.0)
    leader = await cluster.await_leader()
    return [leader, *cluster.chance.sample(cluster.others(leader), 2)]


async def _put(member: Member, size: int = 0, seconds: float = 8.0) -> int:
    client = Client(member.cluster, "writer", member=member, patience_seconds=seconds)
    response = await client.call("KV/Put", key=b"lasting", value=bytes(size))
    client.disconnect()
    return response.header.revision


async def catch_up_without_a_spare(cluster: Cluster) -> None:
    """A leader that can confirm its quorum serves reads, although it can commit nothing."""
    leader, late, other = await _roles(cluster)
    with _without_entries(late):
        for _ in range(3):
            await _put(leader, 200_000)
        await asyncio.sleep(0.1)  # for lazy replication
        with cut_off(other):
            with suppress(CallError):
                await _put(leader, seconds=0.3)
            reader = Client(cluster, "reader", member=leader, patience_seconds=1.0)
            for _ in range(8):
                try:
                    await reader.call("KV/Range", **prefix(b"keys/"))
                except CallError:
                    assert cluster.leader is not leader, "a leader with a quorum serves no read"
                await asyncio.sleep(0.2)


async def longer_route(cluster: Cluster) -> None:
    """A transfer speeds up when its thin link gives way to a long and wide one."""
    leader, late, _ = await _roles(cluster)
    late.hold()
    writer = Client(cluster, "writer", member=leader, patience_seconds=8.0)
    for number in range(40):
        await writer.call(
            "KV/Put", key=b"bulk/%d" % number, value=cluster.chance.randbytes(250_000)
        )
    await asyncio.sleep(2.0)
    index = leader.applied_index
    with changed(links_around(late), **THIN):
        late.release()
        await asyncio.sleep(6.0)
    with changed(links_around(late), delay_seconds=0.2):
        await cluster.world.until("the transfer ends", lambda: late.applied_index >= index, 15.0)
    deleted = await writer.insist("KV/DeleteRange", **prefix(b"bulk/"))
    await writer.insist("KV/Compact", "compacted", revision=deleted.header.revision)


async def _write_now_and_then(cluster: Cluster, member: Member) -> bool:
    """Return whether the leader has changed in time."""
    before, pause = cluster.raft.last_leader, cluster.chance.choice((0.5, 3.0))
    deadline = cluster.scheduler.now + PLACEMENT_SECONDS
    while cluster.raft.last_leader == before and cluster.scheduler.now < deadline:
        with suppress(CallError):
            await _put(member, 100_000)
        await asyncio.sleep(pause)
    return cluster.raft.last_leader != before


async def thin_leader(cluster: Cluster) -> None:
    """A leader behind thin links hands over, although they are mostly idle."""
    leader, follower, _ = await _roles(cluster)
    with changed(links_around(leader), **THIN):
        assert await _write_now_and_then(cluster, follower), "a leader behind thin links stays"


async def thin_everywhere(cluster: Cluster) -> None:
    """A leader whose links are no thinner than the others' stays."""
    _, follower, _ = await _roles(cluster)
    with changed(all_links(cluster), **THIN):
        assert not await _write_now_and_then(cluster, follower), "equal members take turns"


async def leader_without_entries(cluster: Cluster) -> None:
    """A leader whose links carry only heartbeats hands over."""
    leader, *followers = await _roles(cluster)
    with _without_entries(leader):
        assert await _write_now_and_then(cluster, leader), "a leader that commits nothing stays"
        await asyncio.sleep(1.0)
        await _put(followers[0], 100_000)


async def stop_beside_a_laggard(cluster: Cluster) -> None:
    """A stopping leader hands over to the follower that is current."""
    leader, late, current = await _roles(cluster)
    with _without_entries(late):
        await _put(leader, 10_000)
        leader.command("raft-node", cmd="stop")
        await cluster.world.until(
            "the current follower leads", lambda: cluster.leader is current, 0.4
        )


async def _flood(member: Member) -> None:
    """Start large puts one by one, without waiting for their answers."""

    async def put(number: int) -> None:
        await asyncio.sleep(0.05 * number)
        with suppress(CallError):
            await _put(member, 60_000, seconds=4.0)

    await asyncio.gather(*map(put, range(12)))


async def flood_without_progress(cluster: Cluster) -> None:
    """Memory stays bounded without checkpoints, through restarts, and while nothing commits."""
    leader, follower, other = await _roles(cluster)
    for member in cluster.members:
        member.freeze("snapshotter", 4.0)
    other.freeze("applier", 1.0)
    for _ in range(20):
        await _put(leader, 60_000)
    follower.lose_power()
    follower.start()
    other.kill("raft-node")
    await cluster.write_through_all()
    leader = await cluster.await_leader()
    with changed(links_around(leader)[::2], packet_bytes_max=4000):
        await asyncio.gather(*map(_flood, cluster.members))
    await cluster.write_through_all()


async def flood_of_reads(cluster: Cluster) -> None:
    """Memory stays bounded while large reads wait for a read index, and when all become scans."""
    _, follower, _ = await _roles(cluster)
    with patch.object(resources, "usable_memory_bytes", lambda: SCARCE_MEMORY_BYTES):
        follower.stop()
        follower.start()
        await cluster.write_through_all()
        follower.freeze("raft-node", 2.0)
        reader, keys = Client(cluster, "reader", member=follower), prefix(bytes(500_000))
        calls = [await reader.begin("KV/RangeStream", **keys) for _ in range(40)]
        answers = await asyncio.gather(*(call.next() for call in calls), return_exceptions=True)
        reader.disconnect()
    await cluster.write_through_all()
    errors = [str(answer) for answer in answers if isinstance(answer, Exception)]
    assert len(errors) < len(answers), f"no read of a flood is served: {set(errors)}"


async def lessor_restart(cluster: Cluster) -> None:
    """A restarted lessor loads its saved timers without holding them twice, and renews them."""
    leader, *_ = await _roles(cluster)
    holder, leases = Client(cluster, "holder", member=leader), range(1_000_000, 1_000_005)
    for lease in leases:
        await holder.insist("Lease/LeaseGrant", "already exists", ID=lease, TTL=5)
    await holder.insist("Lease/LeaseKeepAlive", ID=leases[-1])  # all timers are now saved
    leader.kill("lessor")
    renewed = await holder.insist("Lease/LeaseKeepAlive", ID=leases[0])
    assert renewed.TTL > 0, "a lease ends with its lessor"


async def hung_leader(cluster: Cluster) -> None:
    """A leader whose disk hangs sends its lease holders away in time, also if it is cut off."""
    leader, follower, _ = await _roles(cluster)
    scheduler, ttl, leases = cluster.scheduler, 7, range(2_000_000, 2_000_003)
    until, (_, term), elected_at = scheduler.now + 9.0, cluster.raft.last_leader, inf

    async def await_successor() -> None:
        nonlocal elected_at
        await cluster.world.until("a successor", lambda: cluster.raft.last_leader[1] > term)
        elected_at = scheduler.now

    async def hold(lease: int) -> None:
        member = leader
        await asyncio.sleep(cluster.chance.uniform(0, ttl / 3))
        while scheduler.now < until + 1.0:
            holder = Client(cluster, "holder", member=member, patience_seconds=8.0)
            began = scheduler.now
            renewal = holder.call("Lease/LeaseKeepAlive", ID=lease)
            (outcome,) = await asyncio.gather(renewal, return_exceptions=True)
            assert scheduler.now < max(began, elected_at) + 1.5, f"a renewal waits for {outcome!r}"
            if isinstance(outcome, CallError):
                member = follower
                await asyncio.sleep(0.5)  # as etcd's client does
            else:
                assert outcome.TTL, "a lease is lost"
                holder.disconnect()
                await asyncio.sleep(ttl / 3)

    granter = Client(cluster, "granter", member=leader)
    for lease in leases:
        await granter.insist("Lease/LeaseGrant", "already exists", ID=lease, TTL=ttl)
    leader.volume.hangs_until = until
    with suppress(CallError):
        await _put(leader, seconds=0.05)
    with cut_off(leader) if cluster.chance.random() < 0.3 else nullcontext():
        await asyncio.gather(await_successor(), *map(hold, leases))


async def _await_backup(cluster: Cluster, revision: int) -> None:
    def is_archived() -> bool:
        return cluster.leader.metric("archiver", ArchiverMetric.REVISION) >= revision

    await cluster.world.until("the backup has the write", is_archived)


async def lost_quorum(cluster: Cluster) -> None:
    """The backup has the last write, or else the survivor's lag says that it may not."""
    leader, *_ = await _roles(cluster)
    await _await_backup(cluster, await _put(leader))
    revision = await _put(leader)
    with cut_off(leader):
        for follower in cluster.others(leader):
            follower.hold()
        await asyncio.sleep(8.0)
        is_archived = leader.metric("archiver", ArchiverMetric.REVISION) >= revision
        assert is_archived or (lag_seconds(leader.shm) or 0) > 7, "the lag hides a missing write"
    for follower in cluster.others(leader):
        follower.release()


async def stop_behind_a_follower(cluster: Cluster) -> None:
    """A stopping archiver waits for a write that only a follower has answered, and says so."""
    leader, follower, _ = await _roles(cluster)
    await _await_backup(cluster, await _put(leader))
    with changed(all_links(cluster), delay_seconds=0.05):
        put = asyncio.create_task(_put(follower))
        await asyncio.sleep(0.075)
        with changed(links_around(leader)[1::2], is_cut=True):
            await put
            leader.command("archiver", cmd="stop")
            await asyncio.sleep(0.6)
            assert leader.has_logged("a follower may have acknowledged"), "a silent stop"
        await asyncio.sleep(4.0)
    assert not leader.has_logged("stopping although"), "the archiver gives up"


BACKUP_FAULTS = (lost_quorum, stop_behind_a_follower)
FAULTS = (
    *(catch_up_without_a_spare, stop_beside_a_laggard, longer_route),
    *(thin_leader, thin_everywhere, leader_without_entries, *BACKUP_FAULTS),
    *(flood_without_progress, flood_of_reads, lessor_restart, hung_leader),
)
