"""The load generator process: `python -m benchmarks.load --endpoint 127.0.0.1:2379`.

The generator warms up, measures, and prints the result as one JSON object (see
`latency.LoadResult`). With --announce it first prints another JSON object, which holds
the CLOCK_MONOTONIC time at which the measurement begins.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import signal
import ssl
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import uvloop

from benchmarks.clients.payloads import OPS, V2_OPS, requests
from benchmarks.load import v2_load
from benchmarks.load.grpc_load import ClosedLoop, Load, OpenLoop, Record
from benchmarks.load.latency import LoadResult
from benchmarks.load.window import Window

DRAIN_TIMEOUT: Final = 30.0


def parser() -> argparse.ArgumentParser:
    """Return the load generator's argument parser."""
    options = argparse.ArgumentParser(prog="benchmarks.load", description=__doc__)
    add = options.add_argument
    add(
        "--endpoint",
        default="127.0.0.1:2379",
        help="host:port of the client API; connections are spread over a comma-separated list",
    )
    add("--op", choices=(*OPS, *V2_OPS), default="put")
    add("--in-flight", type=int, default=100, help="requests at once, over all connections")
    add("--connections", type=int, help="default: connections_for(in-flight)")
    add("--seconds", type=float, default=5.0, help="length of the window")
    add("--count", type=int, help="send exactly this many requests")
    add("--warmup", type=float, default=0.5, help="seconds of load before the window")
    add("--rate", type=float, help="requests a second on a schedule (open loop)")
    add("--keys", type=int, default=100_000)
    add("--value-bytes", type=int, default=256)
    add("--seed", type=int, default=1)
    add("--timeline", type=float, metavar="SECONDS", help="also the worst request of each bin")
    add("--samples", type=Path, help="write every (due, latency) here, as pairs of doubles")
    add("--token", default="", help="a token from Authenticate")
    add("--cacert", type=Path, help="use TLS, and verify servers with this CA certificate")
    add("--cert", type=Path, help="client certificate")
    add("--key", type=Path, help="client key")
    add("--announce", action="store_true", help="print when the window opens")
    return options


def connections_for(in_flight: int) -> int:
    """Return how many connections to use: one per ten requests in flight, and at least one."""
    return 1 if in_flight <= 10 else in_flight // 10


def tls_of(options: argparse.Namespace) -> ssl.SSLContext | None:
    """Return the TLS context for the connections, or None for plaintext."""
    if options.cacert is None:
        return None
    context = ssl.create_default_context(cafile=options.cacert)
    context.set_alpn_protocols(["h2"])
    # Use the same fast key exchange curve for every server, whatever the local OpenSSL
    # configuration prefers.
    context.set_ecdh_curve("prime256v1")
    if options.cert is not None:
        context.load_cert_chain(options.cert, options.key)
    return context


async def run(options: argparse.Namespace) -> LoadResult:
    """Run one gRPC load: connect, warm up, measure, and wait for the last responses.

    Raises OSError if a connection cannot be opened.
    """
    endpoints = options.endpoint.split(",")
    source = requests(
        options.op,
        authority=endpoints[0],
        keys=options.keys,
        value_bytes=options.value_bytes,
        seed=options.seed,
        token=options.token,
    )
    load: Load
    if options.rate:
        load = OpenLoop(source, options.in_flight, options.rate, options.count)
    else:
        load = ClosedLoop(source, options.in_flight, options.count)
    asyncio.get_running_loop().set_exception_handler(_crash)
    wanted = options.connections or connections_for(options.in_flight)
    await load.connect(endpoints, wanted, tls_of(options))
    gc.collect()
    gc.freeze()
    gc.disable()  # a collection in the middle would be counted as the server's latency
    return await _measure(load, options)


async def _measure(load: Load, options: argparse.Namespace) -> LoadResult:
    ended = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
    if options.count is None and options.warmup:
        load.begin()
        await asyncio.sleep(options.warmup)
        window = Window(options, warmed_up=len(load.record.latencies))
        load.record = Record()
    else:  # the window comes first, because sending wakes the server, which may take this CPU
        window = Window(options, warmed_up=0)
        load.begin()
    if options.count is None:
        with suppress(TimeoutError):
            await asyncio.wait_for(ended.wait(), options.seconds)
    else:
        await load.drained.wait()
    record = load.record
    load.stop()
    window.close(record)
    if not await _drained_within(load, DRAIN_TIMEOUT):
        record.errors["unanswered"] = load.in_flight
    load.close()
    return window.result(record)


async def _drained_within(load: Load, seconds: float) -> bool:
    try:
        await asyncio.wait_for(load.drained.wait(), seconds)
    except TimeoutError:
        return False
    return True


def _crash(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Exit on an unhandled event loop error, because later measurements would be wrong."""
    print(context.get("exception") or context["message"], file=sys.stderr, flush=True)
    os._exit(2)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the load generator and print its result. Return 1 if any request failed."""
    options = parser().parse_args(arguments)
    if options.op in V2_OPS:
        result = v2_load.run(options)
    else:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            result = runner.run(run(options))
    print(json.dumps(result.to_dict()), flush=True)
    return 1 if result.errors else 0


if __name__ == "__main__":
    sys.exit(main())
