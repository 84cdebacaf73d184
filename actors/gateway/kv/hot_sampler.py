"""Samples a gateway's KV requests for `troupectl hot`.

A request that is not sampled costs one function call and a decrement. The gaps between samples are
random, so no regular pattern of requests can hide from them. They are chosen so that about
SAMPLES_PER_SECOND keys are counted, whatever the load; below that rate, every request is counted.
Each method is sampled by itself, so that a flood of writes does not hide the reads.

Requests are counted as they arrive, whether or not they then succeed. The sampler's timer runs
only while there are requests.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from math import log
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError

from trouped.api.auth.authenticator import Authenticator
from trouped.base.key_names import NAME_BYTES_MAX
from trouped.net.grpc.connection import Call
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Keys, Rpc
from trouped.observe.hot_counts import Client, HotCounts, Report, txn_keys

SAMPLES_PER_SECOND: Final = 200
TICK_SECONDS: Final = 0.1
BURST_SAMPLES: Final = 400
"""When the load jumps, the gaps quadruple each time that this many keys have been counted."""
_Sample = tuple[Call, int, bool]
"""A call, the number of calls that it stands for, and whether it writes."""


class Loop(Protocol):
    """The part of an asyncio event loop that the sampler uses."""

    def time(self) -> float:
        """Return the time in seconds."""

    def call_later(self, delay: float, callback: Callable[[], None], /) -> object:
        """Run `callback` after `delay` seconds."""


class _Pace:
    """Chooses which requests of one method are sampled."""

    __slots__ = ("_burst_keys", "_keys", "_random", "left", "weight")

    def __init__(self, chance: random.Random) -> None:
        self._random = chance
        self.weight = 1
        """The mean gap between samples, and so the number of requests that a sample stands for."""
        self.left = 1
        """The requests until the next sample."""
        self._keys = 0  # requested since `adapt`, as estimated from the samples
        self._burst_keys = 0  # sampled since the weight was last set

    def sampled(self, keys: int) -> None:
        """Record that a request with this many keys was sampled, and choose the next."""
        self._keys += keys * self.weight
        self._burst_keys += keys
        if self._burst_keys >= BURST_SAMPLES:
            self.weight, self._burst_keys = 4 * self.weight, 0
        self._draw_gap()

    def adapt(self, seconds: float) -> None:
        """Fit the gaps to the load of the `seconds` since the last call."""
        self.weight = max(1, round(self._keys / seconds / SAMPLES_PER_SECOND))
        self._keys = self._burst_keys = 0
        self._draw_gap()

    def _draw_gap(self) -> None:
        """Draw from the geometric distribution, which samples each request with equal chance."""
        self.left = 1
        if self.weight > 1:
            self.left += int(log(1 - self._random.random()) / log(1 - 1 / self.weight))


class HotSampler:
    """Counts a sample of the KV requests that name keys."""

    def __init__(self, guard: Authenticator, loop: Loop) -> None:
        self._guard = guard
        self._loop = loop
        self._counts = HotCounts(loop.time())
        self._is_ticking = False
        self._random = random.Random()
        self._paces: list[_Pace] = []
        self._adapted_at = loop.time()
        # A client is identified one tick later, by when the call's token has been looked up.
        self._new: list[_Sample] = []
        self._older: list[_Sample] = []

    def intercept(self, rpc: Rpc, handler: Handler) -> Handler:
        """The interceptor that samples requests."""
        if rpc.service != "KV" or rpc.keys is None:
            return handler
        pace = _Pace(self._random)
        self._paces.append(pace)

        def handle(call: Call, data: bytes) -> None:
            pace.left = left = pace.left - 1
            if not left:
                self._sample(pace, call, *_keys_of(rpc, data))
            handler(call, data)

        return handle

    def _sample(self, pace: _Pace, call: Call, written: list[bytes], read: list[bytes]) -> None:
        if not self._is_ticking:
            self._tick()
            self._keep_ticking()
        for key in written:
            self._counts.add_key(key, pace.weight, writes=True)
        for key in read:
            self._counts.add_key(key, pace.weight, writes=False)
        self._new.append((call, pace.weight, bool(written)))
        pace.sampled(len(written) + len(read) or 1)

    def _keep_ticking(self) -> None:
        self._is_ticking = True
        self._loop.call_later(TICK_SECONDS, self._timer_fired)

    def _timer_fired(self) -> None:
        self._tick()
        self._is_ticking = False
        if self._older or any(pace.weight > 1 for pace in self._paces):
            self._keep_ticking()

    def _tick(self) -> None:
        """Count the clients of recent samples, and adapt the gaps to the load once a second."""
        now = self._loop.time()
        self._counts.advance(now)
        for call, weight, writes in self._older:
            self._counts.add_request(self._client(call), weight, writes=writes)
        self._older, self._new = self._new, []
        if now - self._adapted_at >= 1:
            for pace in self._paces:
                pace.adapt(now - self._adapted_at)
            self._adapted_at = now

    def _client(self, call: Any) -> Client:
        user = ""
        if self._guard.on:
            caller = self._guard.known(call) if call.identity is None else call.identity.caller
            user = caller[0] if caller else ""
        host, _, port = call.peer.rpartition(":")
        return user[:NAME_BYTES_MAX], host if port.isdigit() else call.peer

    def report(self) -> Report:
        """Return this gateway's counts. Any thread may call this."""
        return self._counts.report(self._loop.time())


def _keys_of(rpc: Rpc, data: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return the keys that a request writes, and those that it reads."""
    try:
        request = rpc.signature.request.FromString(data)
    except DecodeError:  # the handler reports it to the client
        return [], []
    if rpc.keys is Keys.TXN:
        return txn_keys(request)
    return ([request.key], []) if rpc.writes else ([], [request.key])
