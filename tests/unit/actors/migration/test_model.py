"""Copying and promotion in the seeded model, with an operator's mistakes."""

import asyncio

import pytest

from tests.support.migration.model import mistakes
from tests.support.migration.model.etcd import lease_ttls
from tests.support.migration.model.network import Address
from tests.support.migration.model.world import SOURCE_ID, run, until
from tests.support.seeds import tiered
from trouped.actors.mirror.hashes import Hashes
from trouped.actors.mirror.promotion import SECOND_SUCCESSOR, TWIN
from trouped.actors.source import client
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.migration.state import OVERTAKEN, has_ended
from trouped.net.client.calls import Responses
from trouped.policy.migration import fences
from trouped.policy.migration.identity import Trust

pytestmark = pytest.mark.thorough
ONCE_FAILED = (137, 192)


@pytest.mark.parametrize(
    "seed",
    [*tiered(4, 12, 40), *ONCE_FAILED],
)
def test_bad_day(tmp_path, seed):
    run(tmp_path, seed, mistakes.bad_day)


async def do_nothing(*_, **__):
    pass


async def same_history(*_):
    return 2, ""


async def two_copies(world):
    await mistakes.add_copy(world)
    await mistakes.promote(world)


MUTANTS = {
    "forwards before it checks": (
        [(client, "check_identity", do_nothing), (client, "check_history", same_history)],
        mistakes.swap_address,
        "reached another cluster",
    ),
    "splices a restored source": (
        [(client, "check_history", same_history), (Hashes, "audit", do_nothing)],
        mistakes.restore_source,
        "spliced|unreadable|another cluster",
    ),
    "trusts a proxy's connection forever": (
        [(Trust, "holds", lambda self, _: self._term > 0)],
        mistakes.swap_address,
        "reached another cluster",
    ),
    "ignores another copy's fence": (
        [(fences, "foreign_alarms", lambda *_: set())],
        two_copies,
        "stale|two copies",
    ),
    "misses a loop": ([(client, "check_identity", do_nothing)], mistakes.lead_back, "come back"),
}


def bad_days(folder, seeds):
    for seed in seeds:
        run(folder / str(seed), seed, mistakes.bad_day)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(tmp_path, monkeypatch, name):
    changes, mistake, failure = MUTANTS[name]
    for change in changes:
        monkeypatch.setattr(*change)
    monkeypatch.setattr(mistakes, "MISTAKES", (mistake,))
    with pytest.raises(AssertionError, match=failure):
        bad_days(tmp_path, range(20))


REVERTS = {
    "limit_messages": "takes a response of",
    "limit_unread": "reads on while it holds",
}
"""The methods of a watch that bound the mirror's memory, and the failure without each."""


@pytest.mark.parametrize("method", REVERTS)
def test_general_seed_finds_unbounded_memory(tmp_path, monkeypatch, method):
    monkeypatch.setattr(Responses, method, lambda *_: None)
    with pytest.raises(AssertionError, match=REVERTS[method]):
        bad_days(tmp_path, range(25))


def story(function):
    """Make a test of a coroutine that gets a world, and a copy that has written through."""

    def test(tmp_path):
        async def tell(world):
            copy = await world.new_copy()
            assert await world.put(copy)
            await function(world, copy)

        run(tmp_path, 1, tell)

    return test


async def outcome(copy, *, force=False):
    """Promote a copy, and return why that failed, or ""."""
    attempt = copy.state.attempt + 1
    copy.promote(force=force)
    await until(
        lambda: copy.state.attempt == attempt and copy.state.phase not in mistakes.PROMOTING
    )
    return copy.state.failure


@story
async def test_end_outlasts_restarts_and_the_return_of_the_real_source(world, copy):
    await world.lead_to(world.new_cluster(SOURCE_ID))
    await until(lambda: has_ended(copy.state))
    await world.lead_to(world.source)
    copy.start()
    await asyncio.sleep(3)

    assert "went back from revision 2 to 1" in copy.state.problem
    assert not await world.put(copy)
    assert world.source.revision == 2
    assert "has ended" in await outcome(copy)
    assert "still answers" in await outcome(copy, force=True)
    world.is_split = True
    await world.lead_to(None)
    assert not await outcome(copy, force=True)
    assert await world.put(copy)


@story
async def test_hashes_find_a_restore_that_the_sampled_revisions_miss(world, copy):
    restored = world.new_cluster(SOURCE_ID, world.source.log)
    for cluster, key in ((world.source, b"undone"), (restored, b"other")):
        world.put_directly(cluster, key)
        for _ in range(20):
            world.put_directly(cluster, b"heartbeat")
    assert await world.read(copy)
    world.put_directly(restored)
    await world.lead_to(restored)

    await until(lambda: has_ended(copy.state))
    assert "HashKV differs" in copy.state.problem


@story
async def test_copying_survives_a_restore_that_loses_nothing(world, copy):
    world.source = world.new_cluster(SOURCE_ID, world.source.log)
    await world.lead_to(world.source)
    assert await world.put(copy)


@story
async def test_put_that_a_clone_has_executed_is_not_acknowledged(world, copy):
    clone = world.new_cluster(SOURCE_ID, world.source.log)
    copy.addresses = [Address(clone)]
    copy.start_gateway()
    putting = asyncio.create_task(world.put(copy))
    await until(lambda: clone.revision == 3)
    world.put_directly(world.source)
    assert not await putting


@story
async def test_standby_serves_nothing_after_another_copy_has_taken_over(world, copy):
    standby = await world.new_copy()
    standby.kill_mirror()
    assert not await outcome(copy)
    assert await world.put(copy)
    assert not await world.read(standby)

    standby.restart_mirror()
    await until(lambda: standby.state.problem == fences.SUPERSEDED)
    await world.lead_to(None)
    standby.start()
    await asyncio.sleep(3)
    assert await outcome(standby, force=True) == SECOND_SUCCESSOR


@story
async def test_standby_resumes_when_another_promotion_is_rolled_back(world, copy):
    alarm = pb.AlarmRequest(action="ACTIVATE", memberID=7 << 24 | 1, alarm="CORRUPT")
    world.source.write(alarm)
    await until(lambda: copy.state.problem == fences.SUPERSEDED)
    alarm.action = pb.AlarmRequest.DEACTIVATE
    world.source.write(alarm)
    await until(lambda: not copy.state.problem)
    assert await world.put(copy)


@story
async def test_clone_of_a_promoted_copy_neither_takes_over_nor_removes_the_fence(world, copy):
    entries = list(copy.entries)
    assert not await outcome(copy)
    clone = await world.new_copy(entries)
    assert await outcome(clone)
    assert TWIN in clone.state.problem


@story
async def test_compaction_that_overtakes_the_copy_is_reported_after_the_source_is_gone(world, copy):
    copy.kill_mirror()
    for _ in range(2):
        world.put_directly(world.source)
    await mistakes.compact(world)
    copy.start()
    await until(lambda: copy.state.problem.startswith(OVERTAKEN))
    assert not await world.put(copy)
    assert world.source.revision == 4
    await world.lead_to(None)
    copy.start()
    await asyncio.sleep(3)
    assert copy.state.problem.startswith(OVERTAKEN)


@story
async def test_copy_continues_once_the_source_has_memory_for_its_watch(world, copy):
    reason = world.source.watch_refusal = "the events do not fit into this member's memory"
    world.put_directly(world.source)
    await until(lambda: copy.state.problem)
    assert reason in copy.state.problem
    world.source.watch_refusal = ""
    await until(lambda: not copy.state.problem)
    assert await world.put(copy)


@story
async def test_idle_source_gets_no_entries_from_one_copy_and_few_from_two(world, copy):
    assert await outcome(copy, force=True)
    for entries_max in (0, 2):
        await asyncio.sleep(3)
        index = world.source.index
        for _ in range(20):
            assert await world.read(copy)
            await asyncio.sleep(1)
        assert world.source.index - index <= entries_max
        await world.new_copy()


@story
async def test_source_that_is_briefly_unavailable_is_not_gone(world, copy):
    world.addresses[0].lead_to(None)
    asyncio.get_running_loop().call_later(2, world.addresses[0].lead_to, world.source)
    assert "still answers" in await outcome(copy, force=True)


@story
async def test_copy_continues_from_the_revision_to_which_the_source_has_compacted(world, copy):
    copy.kill_mirror()
    world.put_directly(world.source)
    await mistakes.compact(world)
    copy.start()
    assert await world.put(copy)
    assert not await outcome(copy)


@story
async def test_compaction_to_the_next_revision_does_not_hide_another_history(world, copy):
    other = world.new_cluster(SOURCE_ID)
    for _ in range(2):
        world.put_directly(other)
    other.write(pb.CompactionRequest(revision=3))
    await world.lead_to(other)
    await until(lambda: has_ended(copy.state))
    assert list(copy.history()) == [2]


@story
async def test_compacted_revision_that_has_lost_a_deletion_is_not_replayed(world, copy):
    copy.kill_mirror()
    delete = {"request_delete_range": {"key": world.source.keys[0]}}
    world.source.write(pb.TxnRequest(success=[delete, {"request_put": {"key": b"new"}}]))
    await mistakes.compact(world)
    copy.start()
    await until(lambda: has_ended(copy.state))
    assert "compacted part of revision 3" in copy.state.problem


@story
async def test_lease_that_is_granted_again_gets_its_new_ttl_with_its_key_or_in_turn(world, copy):
    source, leases = world.source, range(1, 41)
    for lease in leases:
        source.write(pb.LeaseGrantRequest(ID=lease, TTL=5))
    await until(lambda: lease_ttls(copy) == lease_ttls(source))
    for lease in leases:
        source.write(pb.LeaseRevokeRequest(ID=lease))
        source.write(pb.LeaseGrantRequest(ID=lease, TTL=3600))
    source.write(pb.PutRequest(key=b"leased", lease=40))
    assert await world.read(copy)
    assert lease_ttls(copy)[40] == 3600
    await until(lambda: lease_ttls(copy) == lease_ttls(source))
