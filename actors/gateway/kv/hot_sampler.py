"""Samples a gateway's KV requests for `troupectl hot`.

A request that is not sampled costs one function call and a decrement. The gaps between samples are
random, so no regular pattern of requests can hide from them. They are chosen so that about
SAMPLES_PER_SECOND keys are counted, whatever the load; below that rate, every request is counted.
Each method is sampled by itself, so that a flood of writes does not hide the reads.

A sample is only the call and its raw request. Samples are parsed and counted together, on the
sampler's tick or once they take PENDING_BYTES_MAX. Requests are counted whether or not they
succeed. The sampler's timer runs only while there are requests.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from itertools import repeat
from math import log
from operator import attrgetter
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError

from trouped.api.auth.authenticator import Authenticator
from trouped.base.key_names import NAME_BYTES_MAX
from trouped.net.grpc.connection import Call
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Keys, Rpc
from trouped.observe.hot_counts import HotCounts, Report, txn_keys

SAMPLES_PER_SECOND: Final = 200
TICK_SECONDS: Final = 0.1
BURST_SAMPLES: Final = 400
"""When the load jumps, the gaps quadruple each time that this many keys have been counted."""
PENDING_BYTES_MAX: Final = 32 << 10
"""Bounds the memory that a method's uncounted samples hold, and the time to count them at once."""
CALL_BYTES: Final = 256
"""About the memory of a sample's call."""
_Calls = tuple[list[Call], int, bool]
"""Sampled calls, the number of calls that each stands for, and whether they write."""


class Loop(Protocol):
    """The part of an asyncio event loop that the sampler uses."""

    def time(self) -> float:
        """Return the time in seconds."""

    def call_later(self, delay: float, callback: Callable[[], None], /) -> object:
        """Run `callback` after `delay` seconds."""


class _Pace:
    """Chooses which requests of one method are sampled, and holds them until they are counted."""

    __slots__ = ("_burst_keys", "_keys", "_random", "left", "pending", "room", "rpc", "weight")

    def __init__(self, rpc: Rpc, chance: random.Random) -> None:
        self.rpc = rpc
        self.pending: list[tuple[Call, bytes]] = []
        self.room = PENDING_BYTES_MAX
        self._random = chance
        self.weight = 1
        """The mean gap between samples, and so the number of requests that a sample stands for."""
        self.left = 1
        """The requests until the next sample."""
        self._keys = 0  # requested since `adapt`, as estimated from the samples
        self._burst_keys = 0  # sampled since the weight was last set

    def counted(self, keys: int) -> None:
        """Drop the pending samples, which had this many keys."""
        self.pending, self.room = [], PENDING_BYTES_MAX
        self._keys += keys * self.weight
        self._burst_keys += keys
        if self._burst_keys >= BURST_SAMPLES:
            self.weight, self._burst_keys = 4 * self.weight, 0
            self.draw_gap()

    def adapt(self, seconds: float) -> None:
        """Fit the gaps to the load of the `seconds` since the last call."""
        self.weight = max(1, round(self._keys / seconds / SAMPLES_PER_SECOND))
        self._keys = self._burst_keys = 0
        self.draw_gap()

    def draw_gap(self) -> None:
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
        self._new: list[_Calls] = []
        self._older: list[_Calls] = []

    def intercept(self, rpc: Rpc, handler: Handler) -> Handler:
        """The interceptor that samples requests."""
        if rpc.service != "KV" or rpc.keys is None:
            return handler
        pace = _Pace(rpc, self._random)
        self._paces.append(pace)

        def handle(call: Call, data: bytes) -> None:
            pace.left = left = pace.left - 1
            if not left:
                self._sample(pace, call, data)
            handler(call, data)

        return handle

    def _sample(self, pace: _Pace, call: Call, data: bytes) -> None:
        if not self._is_ticking:
            self._tick()
            self._keep_ticking()
        pace.draw_gap()
        pace.pending.append((call, data))
        pace.room -= len(data) + CALL_BYTES
        if pace.room < 0:
            self._count(pace)

    def _count(self, pace: _Pace) -> None:
        """Count the keys of a method's pending samples, and note their calls for the next tick."""
        written: list[bytes] = []
        read: list[bytes] = []
        writers: list[Call] = []
        readers: list[Call] = []
        for call, data in pace.pending:
            keys_written, keys_read = _keys_of(pace.rpc, data)
            written += keys_written
            read += keys_read
            (writers if keys_written else readers).append(call)
        for keys, calls, writes in ((written, writers, True), (read, readers, False)):
            if keys:
                for key, count in Counter(keys).items():
                    self._counts.add_key(key, pace.weight, count, writes=writes)
            if calls:
                self._new.append((calls, pace.weight, writes))
        pace.counted(max(len(written) + len(read), len(pace.pending)))

    def _keep_ticking(self) -> None:
        self._is_ticking = True
        self._loop.call_later(TICK_SECONDS, self._timer_fired)

    def _timer_fired(self) -> None:
        self._tick()
        self._is_ticking = False
        if self._older or any(pace.weight > 1 for pace in self._paces):
            self._keep_ticking()

    def _tick(self) -> None:
        """Count the recent samples, and adapt the gaps to the load once a second."""
        now = self._loop.time()
        self._counts.advance(now)
        for calls, weight, writes in self._older:
            self._count_clients(calls, weight, writes=writes)
        for pace in self._paces:
            if pace.pending:
                self._count(pace)
        self._older, self._new = self._new, []
        if now - self._adapted_at >= 1:
            for pace in self._paces:
                pace.adapt(now - self._adapted_at)
            self._adapted_at = now

    def _count_clients(self, calls: list[Call], weight: int, *, writes: bool) -> None:
        users = map(self._user, calls) if self._guard.on else repeat("")
        peers = map(attrgetter("peer"), calls)
        for (user, peer), count in Counter(zip(users, peers, strict=False)).items():
            host, _, port = peer.rpartition(":")
            client = user, host if port.isdigit() else peer
            self._counts.add_request(client, weight, count, writes=writes)

    def _user(self, call: Any) -> str:
        caller = self._guard.known(call) if call.identity is None else call.identity.caller
        return caller[0][:NAME_BYTES_MAX] if caller else ""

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
