"""Sets up TLS for a gateway's listeners, and logs the connections that are rejected."""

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
"""The rate limit for logging rejected connections, as (burst size, lines per second).

It keeps a flood of connections from filling the log.
"""


def tls_protocols(
    loop: asyncio.AbstractEventLoop,
    config: ActorConfig,
    log: Logger,
    servers: Iterable[ClientServer],
) -> dict[str, Callable[[ClientServer], ClientProtocol]]:
    """Return the asyncio protocol factories for client sockets that speak TLS.

    The key "tls" is for sockets that accept only TLS, and "both" for sockets that also accept
    plaintext. This function also makes each of `servers` log the connections that it rejects.
    """

    def log_reload(msg: str, error: str) -> None:
        if error:
            log.warning(msg, error=error)
        else:
            log.info(msg)

    certificates = Certificates(TlsSettings.of(config), log_reload)
    certificates.reload_if_changed()  # load now, so that the first client does not wait
    handshakes = Handshakes(certificates, loop.call_soon)
    refusals = Refusals(log)
    for server in servers:
        server.on_rejected = refusals.report
    return {
        "tls": partial(TlsProtocol, handshakes),
        "both": partial(TlsProtocol, handshakes, plaintext=True),
    }


class Refusals:
    """Logs rejected connections, with a rate limit."""

    def __init__(self, log: Logger, clock: Callable[[], float] = monotonic) -> None:
        self._log = log
        self._clock = clock
        self._rate_limit = Bucket(REFUSALS_LOGGED)
        self._suppressed = 0

    def report(self, peer: str, why: str) -> None:
        """Log a rejected connection.

        Above the rate limit the rejection is only counted, and the next line that is logged
        includes the count.
        """
        if not self._rate_limit.take(self._clock()):
            self._suppressed += 1
            return
        fields: dict[str, Any] = {"remote-addr": peer, "error": why}
        if self._suppressed:
            fields["others-before"] = self._suppressed
            self._suppressed = 0
        self._log.warning("rejected connection on client endpoint", **fields)
