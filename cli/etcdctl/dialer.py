"""Connects to the first of several endpoints that responds, and detects dead connections."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Sequence
from typing import Any, Final

from trouped.cli.etcdctl.config import ClientConfig, Endpoint
from trouped.net.grpc.client import GrpcClientConnection

HEAD_START_SECONDS: Final = 0.1
"""The delay between dialling one endpoint and dialling the next.

The attempts overlap, so a hung member delays the connection by only this much.
"""
ATTEMPT_SECONDS: Final = 20.0
BACKOFF_SECONDS: Final = 0.05
BACKOFF_SECONDS_MAX: Final = 1.0


class DialError(Exception):
    """No endpoint could be reached. The message gives the reason for each endpoint."""


async def dial(
    config: ClientConfig, endpoints: Sequence[Endpoint], seconds: float
) -> tuple[Endpoint, GrpcClientConnection]:
    """Return the first endpoint that answers in HTTP/2, and the connection. Raises DialError.

    Every endpoint is retried for up to `seconds`, unless its TLS handshake fails.
    """
    reasons = dict.fromkeys(endpoints, "connection timed out")
    attempts = {
        asyncio.create_task(
            _retry(config, endpoint, position * HEAD_START_SECONDS, reasons)
        ): endpoint
        for position, endpoint in enumerate(endpoints)
    }
    pending = set(attempts)
    deadline = asyncio.get_running_loop().time() + seconds
    try:
        while pending and (left := deadline - asyncio.get_running_loop().time()) > 0:
            done, pending = await asyncio.wait(
                pending, timeout=left, return_when=asyncio.FIRST_COMPLETED
            )
            opened = [(attempts[task], found) for task in done if (found := task.result())]
            for _, spare in opened[1:]:
                spare.close()
            if opened:
                return opened[0]
    finally:
        for task in pending:
            task.cancel()
    raise DialError("; ".join(f"{each.text}: {reason}" for each, reason in reasons.items()))


async def _retry(
    config: ClientConfig, endpoint: Endpoint, delay: float, reasons: dict[Endpoint, str]
) -> GrpcClientConnection | None:
    """Wait `delay` seconds, then dial `endpoint` repeatedly until a connection opens.

    The latest failure is recorded in `reasons`. Returns None if the TLS handshake fails, because
    retrying cannot help then.
    """
    await asyncio.sleep(delay)
    backoff = BACKOFF_SECONDS
    while True:
        try:
            async with asyncio.timeout(max(ATTEMPT_SECONDS, config.dial_seconds)):
                return await _open(config, endpoint)
        except TimeoutError:
            reasons[endpoint] = "connection timed out"
        except OSError as error:
            # asyncio reports the end of a connection during the handshake without any text.
            if isinstance(error, ssl.SSLError) or not str(error):
                reasons[endpoint] = f"authentication handshake failed: {str(error) or 'EOF'}"
                return None
            # asyncio replaces the system's text by "Connect call failed".
            is_system_error = error.errno is not None and error.errno > 0
            reasons[endpoint] = os.strerror(error.errno or 0) if is_system_error else str(error)
        await asyncio.sleep(backoff)
        backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)


async def _open(config: ClientConfig, endpoint: Endpoint) -> GrpcClientConnection:
    loop = asyncio.get_running_loop()
    connection = GrpcClientConnection(
        endpoint.authority,
        scheme="https" if endpoint.is_secure else "http",
        message_bytes_max=config.response_bytes_max,
    )
    tls: dict[str, Any] = {}
    if endpoint.is_secure:
        tls = {"ssl": config.tls, "server_hostname": config.server_name or endpoint.server_name}
    try:
        if endpoint.port is None:
            await loop.create_unix_connection(lambda: connection, endpoint.host, **tls)
        else:
            await loop.create_connection(lambda: connection, endpoint.host, endpoint.port, **tls)
        await connection.greeted()
    except BaseException:
        connection.close()
        raise
    return connection


async def keep_alive(config: ClientConfig, connection: GrpcClientConnection) -> None:
    """Ping an idle connection, and close it if the member does not respond."""
    while True:
        heard = connection.heard
        await asyncio.sleep(config.keepalive_seconds)
        if connection.heard == heard:
            connection.ping()
            await asyncio.sleep(config.keepalive_timeout_seconds)
            if connection.heard == heard:
                connection.close()
                return
