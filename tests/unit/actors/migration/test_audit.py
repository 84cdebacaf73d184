"""The audit of a source that has no keys or very many, or that pauses."""

import asyncio
from contextlib import contextmanager
from math import inf
from unittest.mock import patch

import pytest

from tests.support.migration.model.network import Address
from tests.support.migration.model.world import run, until
from trouped.etcdpb import rpc_pb2 as pb


def test_other_hash_of_a_source_without_keys_does_not_end_the_migration(tmp_path):
    async def story(world):
        hashed = pb.HashKVResponse(hash=1)
        with patch.object(world.source, "_hash", return_value=hashed) as hashes:
            copy = await world.new_copy()
            await asyncio.sleep(3)
        assert hashes.called
        assert not copy.state.problem
        assert await world.put(copy)

    run(tmp_path, 1, story)


@contextmanager
def stopping_for_hashes(world, how, times=inf):
    """Set `how` of each address that is asked for a hash, and yield those addresses."""
    serve, now, stopped = world.source.serve, asyncio.get_running_loop().time, []

    def stop_and_serve(method, data, address):
        if method == "Maintenance/HashKV" and len(stopped) < times:
            setattr(address, how, now() + 20)
            stopped.append(address)
        return serve(method, data, address)

    with patch.object(world.source, "serve", stop_and_serve):
        yield stopped


@pytest.mark.parametrize("members", [1, 3])
def test_a_slow_hash_does_not_cause_the_next(tmp_path, members, monkeypatch):
    async def story(world):
        world.addresses = [Address(world.source) for _ in range(members)]
        with stopping_for_hashes(world, "stalls_until") as stalled:
            await world.new_copy()
            await asyncio.sleep(60)
        assert len(stalled) == 1

    monkeypatch.setattr("trouped.actors.mirror.hashes.AUDIT_REST", 0)
    run(tmp_path, 1, story)


@pytest.mark.parametrize(("event", "hashes"), [("pause", 1), ("connection", 2), ("term", 2)])
def test_only_a_new_connection_or_term_brings_a_hash(tmp_path, event, hashes):
    async def story(world):
        (address,), _ = world.addresses, await world.new_copy()
        await asyncio.sleep(3)
        address.hangs_until = asyncio.get_running_loop().time() + 1.5
        if event == "connection":
            address.cut()
        world.source.term += event == "term"
        await asyncio.sleep(10)
        assert world.source.received.count("Maintenance/HashKV") == hashes

    run(tmp_path, 1, story)


@pytest.mark.parametrize("members", [1, 3])
def test_a_hash_that_stalls_the_source_is_not_started_again_and_again(tmp_path, members):
    async def story(world):
        world.addresses = [Address(world.source) for _ in range(members)]
        with stopping_for_hashes(world, "stalls_until") as stalled:
            copy = await world.new_copy()
            await asyncio.sleep(60)
            assert len(stalled) == 1
            assert not copy.state.problem
            copy.promote()
            await until(lambda: copy.is_promoted, 60)

    run(tmp_path, 1, story)


def test_the_copy_soon_leaves_a_member_that_freezes_while_it_hashes(tmp_path):
    async def story(world):
        world.addresses = [Address(world.source) for _ in range(3)]
        with stopping_for_hashes(world, "hangs_until", times=1) as frozen:
            copy = await world.new_copy()
            await until(lambda: frozen)
            world.put_directly(world.source, b"new")
            await until(lambda: b"new" in copy.local_keys(), 8)

    run(tmp_path, 1, story)
