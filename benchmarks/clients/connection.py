"""The HTTP/2 connection on which the benchmarks' asynchronous gRPC clients are built."""

from __future__ import annotations

import asyncio
import ssl
from typing import Final, Self, cast

from ngh2 import Configuration, Connection, Role
from ngh2.enums import Setting

_STREAM_WINDOW: Final = 1 << 20
_CONNECTION_WINDOW: Final = 16 << 20
_STREAMS_UNTIL_SETTINGS: Final = 4096


class Http2Connection(asyncio.Protocol):
    """Sends what a subclass queues in `engine`. The subclass handles the received data."""

    def __init__(self) -> None:
        configuration = Configuration(peer_max_concurrent_streams=_STREAMS_UNTIL_SETTINGS)
        self.engine = Connection(Role.CLIENT, configuration)
        settings = {Setting.INITIAL_WINDOW_SIZE: _STREAM_WINDOW, Setting.ENABLE_PUSH: 0}
        self.engine.initiate_connection(settings)
        self.engine.set_local_window_size(_CONNECTION_WINDOW)
        self.closing = False
        self._transport: asyncio.WriteTransport | None = None

    async def connect(self, endpoint: str, tls: ssl.SSLContext | None = None) -> Self:
        """Connect to host:port, and return this connection. Raises OSError."""
        host, _, port = endpoint.rpartition(":")
        await asyncio.get_running_loop().create_connection(lambda: self, host, int(port), ssl=tls)
        return self

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 connection preface."""
        self._transport = cast("asyncio.WriteTransport", transport)  # uvloop's is no subclass
        self.flush()

    def flush(self) -> None:
        """Write the bytes that the HTTP/2 library has queued to the socket."""
        data = self.engine.data_to_send()
        if data and self._transport is not None:
            self._transport.write(data)

    def close(self) -> None:
        """Close the connection, without waiting for any further responses."""
        self.closing = True
        if self._transport is not None:
            self._transport.close()
