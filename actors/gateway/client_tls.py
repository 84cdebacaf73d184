"""Sets up TLS for a gateway's listeners, and logs the connections that are rejected."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from trouped.base.actor_config import ActorConfig
from trouped.base.log_limit import LogLimit
from trouped.environment import env
from trouped.net.server import ClientProtocol, ClientServer
from trouped.net.tls.certificates import Certificates, TlsSettings
from trouped.net.tls.protocol import Handshakes, TlsProtocol
from trouped.transport.local.log import Logger

REFUSAL_LOG_SECONDS: Final = 0.2
REFUSAL_LOG_BURST: Final = 50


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
    log_limit = LogLimit(REFUSAL_LOG_SECONDS, REFUSAL_LOG_BURST)

    def log_refusal(peer: str, why: str) -> None:
        if log_limit.allows(env.monotonic()):
            fields: dict[str, Any] = {"remote-addr": peer, "error": why}
            if log_limit.suppressed:
                fields["others-before"] = log_limit.suppressed
            log.warning("rejected connection on client endpoint", **fields)

    for server in servers:
        server.on_rejected = log_refusal
    return {
        "tls": partial(TlsProtocol, handshakes),
        "both": partial(TlsProtocol, handshakes, plaintext=True),
    }
