"""The client load of the fault matrix, which records the latency and errors of every call.

Each subject (a kind of request) is a closed loop on its own connection, with a short pause between
calls and no retries. The calls that count for a fault are those in flight when it was injected and
those started later.
"""

from __future__ import annotations

import asyncio
import statistics
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from google.protobuf.message import Message

from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.kv_pb2 import KeyValue
from trouped.kv.errors import Code
from trouped.net.client.calls import M, parse
from trouped.net.client.client import Client
from trouped.net.client.config import ClientConfig, Endpoint
from trouped.net.client.errors import CallError
from trouped.scenario.matrix.declared import ALL

CALL_SECONDS: Final = 15.0
REST_SECONDS: Final = 0.004
RECONNECT_SECONDS: Final = 0.02
HEALTHY_SECONDS: Final = 30.0
LEASE_SECONDS: Final = 60
KEY: Final = b"matrix/counter"


@dataclass
class Calls:
    """One subject's calls, each as (start, end, error or ""), in CLOCK_MONOTONIC seconds."""

    spans: list[tuple[float, float, str]] = field(default_factory=list)
    in_flight_since: float = 0.0

    def end(self, error: str = "") -> None:
        """Record the end of the call in flight, or the failure of an idle stream."""
        now = time.monotonic()
        self.spans.append((self.in_flight_since or now, now, error))
        self.in_flight_since = 0.0


Work = Callable[[Client, Calls], Awaitable[None]]


class Load:
    """Runs all subjects on a thread. A context manager; `calls` is keyed by subject."""

    def __init__(self, endpoint: str, key: bytes = KEY) -> None:
        """Raises CallError."""
        self._config = ClientConfig(
            (Endpoint(endpoint, is_secure=False),),
            dial_seconds=CALL_SECONDS,
            command_seconds=CALL_SECONDS,
            keepalive_seconds=0,
        )
        self._key = key
        self._ending = threading.Event()
        self.calls = {subject: Calls() for subject in ALL}
        self.acknowledged = 0
        self._acknowledged_at: dict[int, float] = {}
        self._attempts = 0
        self._next_revision = 0
        self._values: set[bytes] = set()
        self._doubled: set[bytes] = set()
        grant = pb.LeaseGrantRequest(TTL=LEASE_SECONDS)
        self._lease = self._call_once("Lease/LeaseGrant", grant, pb.LeaseGrantResponse).ID
        self._version_before = self._version()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)

    def __enter__(self) -> Load:
        self._thread.start()
        self.wait_healthy(time.monotonic())
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()

    def _call_once(self, method: str, request: Message, kind: type[M]) -> M:
        async def call() -> M:
            with Client(self._config) as client:
                return await client.request(method, request, kind)

        return asyncio.run(call())

    def _version(self) -> int:
        found = self._call_once("KV/Range", pb.RangeRequest(key=self._key), pb.RangeResponse).kvs
        return found[0].version if found else 0

    # --- subjects ---------------------------------------------------------------------------------

    async def _run(self) -> None:
        gets = partial(self._get, serializable=False), partial(self._get, serializable=True)
        works: tuple[Work, ...] = self._put, *gets, self._watch, self._keep_alive
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop) for loop in map(self._loop, ALL, works)]
            await asyncio.to_thread(self._ending.wait)
            for task in tasks:
                task.cancel()

    async def _loop(self, subject: str, work: Work) -> None:
        calls = self.calls[subject]
        with Client(self._config) as client:
            while not self._ending.is_set():
                try:
                    await work(client, calls)
                except CallError as error:
                    calls.end(Code(error.code).name)
                    await asyncio.sleep(RECONNECT_SECONDS)
                await asyncio.sleep(REST_SECONDS)

    async def _put(self, client: Client, calls: Calls) -> None:
        # Each attempt writes a unique value, so a repeated value reveals a duplicate apply.
        self._attempts += 1
        calls.in_flight_since = time.monotonic()
        request = pb.PutRequest(key=self._key, value=b"%d" % self._attempts)
        response = await client.call("KV/Put", request, pb.PutResponse)
        self.acknowledged += 1
        if response.header.revision >= self._next_revision:  # its event has yet to come
            self._acknowledged_at[response.header.revision] = time.monotonic()
        calls.end()

    async def _get(self, client: Client, calls: Calls, *, serializable: bool) -> None:
        calls.in_flight_since = time.monotonic()
        request = pb.RangeRequest(key=self._key, serializable=serializable)
        await client.call("KV/Range", request, pb.RangeResponse)
        calls.end()

    async def _watch(self, client: Client, calls: Calls) -> None:
        """Measure the delay from a put's response to its event. A broken stream is an error."""
        create = pb.WatchCreateRequest(key=self._key, start_revision=self._next_revision)
        request = pb.WatchRequest(create_request=create)
        async for response in client.stream("Watch/Watch", request, pb.WatchResponse):
            for event in response.events:
                self._next_revision = event.kv.mod_revision + 1
                self._seen(calls, event.kv)
        calls.end("the stream has ended")

    def _seen(self, calls: Calls, pair: KeyValue) -> None:
        now = time.monotonic()
        if pair.value in self._values:
            self._doubled.add(pair.value)
        self._values.add(pair.value)
        answered = self._acknowledged_at.pop(pair.mod_revision, now)
        calls.spans.append((min(answered, now), now, ""))

    async def _keep_alive(self, client: Client, calls: Calls) -> None:
        calls.in_flight_since = time.monotonic()
        request, session = pb.LeaseKeepAliveRequest(ID=self._lease), await client.connect()
        with closing(session.open("Lease/LeaseKeepAlive", request, ())) as stream:
            while True:
                answer = parse(pb.LeaseKeepAliveResponse, await stream.next())
                calls.end("" if answer.TTL > 0 else "TTL 0")
                await asyncio.sleep(5 * REST_SECONDS)
                calls.in_flight_since = time.monotonic()
                stream.send(request.SerializeToString())

    # --- results ----------------------------------------------------------------------------------

    def wait_healthy(self, moment: float) -> bool:
        """Wait until every subject has had a successful call that started after `moment`."""
        until = time.monotonic() + HEALTHY_SECONDS
        while time.monotonic() < until:
            if all(
                any(began >= moment and not error for began, _, error in calls.spans[-50:])
                for calls in self.calls.values()
            ):
                return True
            time.sleep(0.005)
        return False

    def added(self, subject: str, moment: float) -> tuple[float, set[str]]:
        """Return the worst latency above the median since `moment`, and the errors."""
        calls = self.calls[subject]
        spans = list(calls.spans)
        usual = statistics.median([e - b for b, e, bad in spans if not bad][:200] or [0.0])
        since = [span for span in spans if span[1] >= moment]
        worst = max((ended - began for began, ended, _ in since), default=0.0)
        if in_flight_since := calls.in_flight_since:
            worst = max(worst, time.monotonic() - in_flight_since)
        return max(0.0, worst - usual), {error for _, _, error in since if error}

    def data_error(self) -> str:
        """Describe lost or duplicated puts, or return "" if each was applied exactly once."""
        acknowledged = self.acknowledged
        version = self._version() - self._version_before
        if version < acknowledged:
            return f"lost: {acknowledged} acknowledged, {version} applied"
        if version > self._attempts:
            return f"doubled: {self._attempts} asked for, {version} applied"
        if self._doubled:
            return f"doubled: {sorted(self._doubled)[:5]}"
        return ""
