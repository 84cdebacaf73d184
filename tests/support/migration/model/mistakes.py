"""A bad day: the mistakes of an operator, in an order that a seed chooses."""

import asyncio

from tests.support.migration.model.network import Address
from tests.support.migration.model.world import SOURCE_ID, until
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.migration.state import OVERTAKEN, Phase

STEPS = 7
PROMOTING = (Phase.CHECKING, Phase.FENCING)


async def swap_address(world):
    """Another cluster takes the address for a while."""
    world.strangers.append(other := world.new_cluster(SOURCE_ID + 1))
    for _ in range(world.chance.choice((0, 200))):
        world.put_directly(other)
    await world.lead_to(other)
    await asyncio.sleep(2)
    await world.lead_to(world.source)


async def lead_back(world):
    if len(world.copies) == 1:
        await world.lead_to(world.copies[0])
        await asyncio.sleep(2)
        await world.lead_to(world.source)


async def restore_source(world):
    """The source returns with an older state and its usual id, and may then pass the copies."""
    chance, log, is_down = world.chance, world.source.log, world.chance.random() < 0.5
    await world.lead_to(None)
    for copy in world.copies if is_down else ():
        copy.kill_mirror()
    world.is_split = True
    world.source = world.new_cluster(SOURCE_ID, log[: chance.randrange(len(log) + 1)])
    for _ in range(chance.choice((0, len(log), len(log) + 5))):
        world.put_directly(world.source)
    if not any(world.is_prefix(copy, world.source) for copy in world.copies):
        world.strangers.append(world.source)
    await world.lead_to(world.source)
    for copy in world.copies if is_down else ():
        copy.start()


async def clone_source(world):
    """A clone of the source takes one address, while the source goes on."""
    world.is_split, address = True, world.addresses[0]
    if address.kind != "proxy":
        address.lead_to(clone := world.new_cluster(SOURCE_ID, world.source.log))
        await asyncio.sleep(1)
        world.put_directly(clone)
        await asyncio.sleep(1)
        address.lead_to(world.source)


async def add_copy(world):
    if len(world.copies) == 1 and not world.is_split and not world.source.alarms:
        copy = await world.new_copy()
        await until(lambda: copy.state.phase != Phase.COPYING)


async def promote(world):
    """One or all copies are promoted, and a crash may interrupt that."""
    chance = world.chance
    for copy in chance.choice((world.copies, [chance.choice(world.copies)])):
        copy.promote()
    await asyncio.sleep(chance.uniform(0, 0.3))
    await chance.choice((restart, hang, cut, step_clock))(world)


async def restart(world):
    copy = world.chance.choice(world.copies)
    world.chance.choice((copy.start, copy.restart_mirror))()


async def hang(world):
    now = asyncio.get_running_loop().time()
    world.chance.choice(world.addresses).hangs_until = now + world.chance.choice((0.5, 3, 8))


async def lose_watches(world):
    world.chance.choice(world.addresses).lose_watches()


async def cut(world):
    world.chance.choice(world.addresses).cut()


async def step_clock(world):
    """The time of day jumps, and the machine is suspended."""
    world.wall_clock += world.chance.choice((-1, 1)) * 86400
    asyncio.get_running_loop().now += world.chance.choice((0, 2, 60))


async def compact(world):
    source = world.source
    if not source.alarms and source.revision > max(1, source.driver.machine.compact_revision):
        source.write(pb.CompactionRequest(revision=source.revision))


MISTAKES = (
    *(swap_address, lead_back, restore_source, clone_source, add_copy, add_copy),
    *(promote, restart, hang, cut, step_clock, compact, lose_watches),
)


async def bad_day(world):
    """Make mistakes under load, then repair what can be repaired, and expect progress."""
    chance = world.chance
    kind = chance.choice(("direct", "direct", "balancer", "proxy"))
    world.addresses[:] = [Address(world.source, kind) for _ in range(chance.randint(1, 2))]
    for _ in range(chance.randrange(20)):
        world.put_directly(world.source)
    async with asyncio.TaskGroup() as group:
        group.create_task(world.write_bursts())
        first = await world.new_copy()
        await until(lambda: first.state.phase == Phase.FOLLOWING)
        load = group.create_task(world.use())
        for _ in range(STEPS):
            ended = world.has_ended()
            await asyncio.sleep(chance.uniform(0, 1.5))
            await chance.choice(MISTAKES)(world)
            world.check()
            assert ended <= world.has_ended(), "following has resumed after its end"
        load.cancel()
    await _recover(world)


async def _recover(world):
    for address in world.addresses:
        address.kind, address.hangs_until = "direct", 0
    await world.lead_to(world.source)
    await until(lambda: all(copy.state.phase not in PROMOTING for copy in world.copies), 60)
    await asyncio.sleep(4)
    is_taken_over = any(copy.is_promoted for copy in world.copies)
    assert world.is_split or is_taken_over or not world.source.alarms, "a fence is left"
    for copy in world.copies:
        is_stuck = copy in world.has_ended() or copy.state.problem.startswith(OVERTAKEN)
        assert world.is_split or copy not in world.has_ended(), copy.state.problem
        if copy.is_promoted or not (is_stuck or world.source.alarms):
            assert await world.put(copy)
            assert await world.read(copy), copy.state.problem
            assert copy.is_promoted or world.is_prefix(copy, world.source)
        else:
            assert copy.state.problem, "a copy that cannot follow reports no problem"
            assert not await world.read(copy)
