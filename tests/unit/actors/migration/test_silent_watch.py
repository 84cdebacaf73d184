"""A watch of the source that delivers nothing, as behind a proxy that has failed to resume it."""

import asyncio

from tests.support.migration.model.world import run, until


def watches(world):
    return world.source.received.count("Watch/Watch")


def test_a_dead_watch_is_opened_again_once_the_source_is_ahead(tmp_path):
    async def story(world):
        copy = await world.new_copy()
        for opened, key in enumerate((b"first", b"second"), 1):
            world.addresses[0].lose_watches()
            await asyncio.sleep(20)
            assert watches(world) == opened

            world.put_directly(world.source, key)
            await until(lambda key=key: key in copy.local_keys(), 7)

    run(tmp_path, 1, story)


def test_a_response_that_arrives_slowly_is_awaited(tmp_path):
    async def story(world):
        await world.new_copy()
        (watch,) = world.addresses[0].watches()
        world.addresses[0].lose_watches()
        world.put_directly(world.source)
        for _ in range(10):
            watch.received_bytes += 1
            await asyncio.sleep(3)
        assert watches(world) == 1

    run(tmp_path, 1, story)


def test_a_source_that_is_slow_to_respond_gets_more_time(tmp_path):
    async def story(world):
        async def serve_slowly(method, data, address):
            async for response in serve(method, data, address):
                await asyncio.sleep(12 if method == "Watch/Watch" else 0)
                yield response

        serve, world.source.serve = world.source.serve, serve_slowly
        copy = await world.new_copy()
        world.put_directly(world.source, b"large")

        await until(lambda: b"large" in copy.local_keys(), 40)

    run(tmp_path, 1, story)
