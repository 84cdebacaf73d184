"""Measures new connections per second: `python -m benchmarks.connects --endpoint HOST:PORT`.

Each connection is opened (with TLS if --cacert is given), sends the HTTP/2 preface, waits for the
first response, and is closed. Prints the rate.
"""

from __future__ import annotations

import argparse
import asyncio
import ssl
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, cast

import uvloop

from benchmarks.children import tied_to_parent
from benchmarks.generator import ROOT, GeneratorError
from benchmarks.load import tls_of

GREETING: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000040000000000")
PATIENCE: Final = 30.0


class Visit(asyncio.Protocol):
    """One short-lived connection that sends the HTTP/2 preface and waits for any response.

    The future `over` becomes True when the server responds, or False if the server disconnects
    first.
    """

    def __init__(self, over: asyncio.Future[bool]) -> None:
        self._over = over
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 preface."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(GREETING)

    def data_received(self, data: bytes) -> None:
        """Close the connection on the first response."""
        del data
        if not self._over.done():
            self._over.set_result(True)
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Record a failure if the connection ended before the server responded."""
        del exc
        if not self._over.done():
            self._over.set_result(False)


async def visit(host: str, port: int, tls: ssl.SSLContext | None) -> None:
    """Open and close one connection. Raises GeneratorError if the server does not respond."""
    loop = asyncio.get_running_loop()
    over = loop.create_future()
    await loop.create_connection(lambda: Visit(over), host, port, ssl=tls)
    if not await asyncio.wait_for(over, PATIENCE):
        raise GeneratorError(f"{host}:{port} hung up")


async def run(options: argparse.Namespace) -> float:
    """Open and close connections for `options.seconds`; return the connections per second."""
    host, _, port = options.endpoint.rpartition(":")
    tls = tls_of(options)
    began = time.monotonic()
    until = began + options.seconds

    async def come_again() -> int:
        visits = 0
        while not visits or time.monotonic() < until:
            await visit(host, int(port), tls)
            visits += 1
        return visits

    visits = sum(await asyncio.gather(*(come_again() for _ in range(options.at_once))))
    return visits / (time.monotonic() - began)


def connects(endpoint: str, cacert: Path | None, seconds: float) -> float:
    """Measure new connections per second, in a subprocess. Raises GeneratorError."""
    command = [sys.executable, "-m", "benchmarks.connects", "--endpoint", endpoint]
    command += ["--seconds", str(seconds), *(["--cacert", str(cacert)] if cacert else [])]
    done = subprocess.run(
        tied_to_parent(command), capture_output=True, text=True, cwd=ROOT, check=False
    )
    if done.returncode:
        raise GeneratorError(f"no connections to {endpoint}: {done.stderr}")
    return float(done.stdout)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the measurement."""
    options = argparse.ArgumentParser(prog="benchmarks.connects", description=__doc__)
    options.add_argument("--endpoint", default="127.0.0.1:2379", help="host:port of the client API")
    options.add_argument("--seconds", type=float, default=5.0)
    options.add_argument("--at-once", type=int, default=20, help="connections being opened")
    options.add_argument("--cacert", type=Path, help="use TLS, with this CA certificate")
    options.add_argument("--cert", type=Path, help="client certificate")
    options.add_argument("--key", type=Path, help="client key")
    given = options.parse_args(arguments)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        print(round(runner.run(run(given)), 1))


if __name__ == "__main__":
    main()
