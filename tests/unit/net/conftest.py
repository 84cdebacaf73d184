"""What tests of the server's sockets share."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest
import uvloop


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop])
def loop(request: pytest.FixtureRequest) -> Iterator[asyncio.AbstractEventLoop]:
    """Return a loop of either kind."""
    loop: asyncio.AbstractEventLoop = request.param()
    yield loop
    loop.close()
