"""TLS of a gateway: its certificates, and a line for each client that is not let in."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic
from typing import Any, Final

from trouped.base.actor_config import ActorConfig
from trouped.net.http.http2 import Bucket
from trouped.net.server import ClientProtocol, ClientServer
from trouped.net.tls.certificates import Certificates, TlsSettings
from trouped.net.tls.protocol import Handshakes, TlsProtocol
from trouped.transport.local.log import Logger

REFUSALS_LOGGED: Final = (50, 5)
"""At once, and a second: who floods the port does not fill the log."""


def ways_to_speak(
    loop: asyncio.AbstractEventLoop,
    config: ActorConfig,
    log: Logger,
    servers: Iterable[ClientServer],
) -> dict[str, Callable[[ClientServer], ClientProtocol]]:
    """Return how to speak on a socket that has TLS, or both; `servers` tell whom they refuse."""

    def told(msg: str, error: str) -> None:
        if error:
            log.warning(msg, error=error)
        else:
            log.info(msg)

    certificates = Certificates(TlsSettings.of(config), told)
    certificates.look()  # no client is to wait for it
    handshakes = Handshakes(certificates, loop.call_soon)
    refusals = Refusals(log)
    for server in servers:
        server.on_rejected = refusals.tell
    return {
        "tls": partial(TlsProtocol, handshakes),
        "both": partial(TlsProtocol, handshakes, plaintext=True),
    }


class Refusals:
    """Writes down who was not let in, and why."""

    def __init__(self, log: Logger, clock: Callable[[], float] = monotonic) -> None:
        self._log = log
        self._clock = clock
        self._room = Bucket(REFUSALS_LOGGED)
        self._untold = 0

    def tell(self, peer: str, why: str) -> None:
        """Log a line, or count it for the next one."""
        if not self._room.take(self._clock()):
            self._untold += 1
            return
        fields: dict[str, Any] = {"remote-addr": peer, "error": why}
        if self._untold:
            fields["others-before"] = self._untold
            self._untold = 0
        self._log.warning("rejected connection on client endpoint", **fields)
