"""Shared by the tests of ends and other test modules."""

from __future__ import annotations

import asyncio

import uvloop

from trouped.net.grpc.failover_client import Endpoint, Upstream

SETTINGS = b"\0\0\0\4\0\0\0\0\0"
"""How a server of HTTP/2 begins."""


def with_members(*behaviours, dial_seconds=30):
    """Return a decorator that runs a scene with an upstream of members that behave so."""

    def decorate(scene):
        async def whole():
            servers = [await asyncio.start_server(each, "127.0.0.1", 0) for each in behaviours]
            addresses = ["{}:{}".format(*each.sockets[0].getsockname()) for each in servers]
            upstream = Upstream(
                [Endpoint(each, secure=False) for each in addresses],
                lambda *args, **fields: None,
                dial_seconds=dial_seconds,
            )
            upstream.endpoints = [Endpoint(each, secure=False) for each in addresses]
            await asyncio.wait_for(scene(upstream), 60)
            for server in servers:
                server.close()

        return lambda: uvloop.run(whole())

    return decorate


async def connected(upstream):
    """Return what somebody gets who asks for a connection."""
    found = asyncio.get_running_loop().create_future()
    upstream.connected(found.set_result)
    return await found


async def speak(reader, writer):
    writer.write(SETTINGS)
    await reader.read()
    writer.close()


async def be_silent(reader, writer):
    await reader.read()
    writer.close()
