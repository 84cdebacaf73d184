"""Keeps the source's tokens alive for clients that only read from the copy.

A simple token expires unless it is used, and the source does not see reads that the copy serves.
The source's TTL is unknown, so tokens are renewed as often as a modest rate of calls allows.
"""

from __future__ import annotations

import asyncio
import re
from typing import Final

from trouped.actors.source.client import Source
from trouped.actors.source.connection import CALL_SECONDS
from trouped.actors.source.replica import Replica
from trouped.api.auth.authenticator import Authenticator
from trouped.net.client.errors import CallError, UnreachableError

PAUSE_SECONDS_MIN: Final = 0.5
CALLS_PER_SECOND: Final = 20
"""This rate is exceeded only to renew each token four times within this cluster's own TTL."""
CALLS_AT_ONCE: Final = 64
_SIMPLE_TOKEN: Final = re.compile(r"[A-Za-z]+\.[0-9]+")  # a JWT cannot be renewed


async def renew_source_tokens(
    guard: Authenticator, source: Source, replica: Replica, ttl_seconds: float
) -> None:
    """Use each token in the source after it was used here, until the cluster is promoted."""
    since = guard.now
    while not replica.is_promoted:
        began = guard.now
        tokens = [one for one in guard.source_tokens(since) if _SIMPLE_TOKEN.fullmatch(one)]
        for first in range(0, len(tokens), CALLS_AT_ONCE):
            calls = (_renew(source, one) for one in tokens[first : first + CALLS_AT_ONCE])
            if not all(await asyncio.gather(*calls)):
                break  # the mirror reports the outage, and the next round repeats these tokens
        else:
            since = began
        pause = min(len(tokens) / CALLS_PER_SECOND, ttl_seconds / 4)
        await asyncio.sleep(max(PAUSE_SECONDS_MIN, pause))


async def _renew(source: Source, token: str) -> bool:
    """Return whether the source was reached. A client learns of a refusal at its next write."""
    try:
        async with asyncio.timeout(CALL_SECONDS):
            await source.use_token(token)
    except (CallError, TimeoutError) as error:
        return not isinstance(error, UnreachableError)
    return True
