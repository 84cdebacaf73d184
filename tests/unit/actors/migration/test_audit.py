"""The audit of a source that has no keys, or very many."""

import asyncio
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


@pytest.mark.parametrize("members", [1, 3])
def test_a_hash_that_stalls_the_source_is_not_started_again_and_again(tmp_path, members):
    async def story(world):
        world.addresses = [Address(world.source) for _ in range(members)]
        serve, now, stalled = world.source.serve, asyncio.get_running_loop().time, []

        def stall_for_hashes(method, data, address):
            if method == "Maintenance/HashKV":
                address.hangs_until = now() + 20
                stalled.append(address)
            return serve(method, data, address)

        with patch.object(world.source, "serve", stall_for_hashes):
            copy = await world.new_copy()
            await asyncio.sleep(60)
            assert len(stalled) == 1
            assert not copy.state.problem
            copy.promote()
            await until(lambda: copy.is_promoted, 60)

    run(tmp_path, 1, story)
