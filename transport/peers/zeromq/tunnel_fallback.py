"""Controls when the TLS tunnel between members may fall back to plaintext.

Plaintext is needed during an upgrade from trouped 0.1, which has no TLS (the flag `is_enabled`),
and while a cluster moves its peer URLs from http:// to https:// (the flag `has_http_peer`).

| state           | outbound plaintext | inbound plaintext |
|-----------------|--------------------|-------------------|
| `is_enabled`    | where TLS fails    | accepted          |
| `has_http_peer` | never              | accepted          |
| neither         | never              | rejected          |

Plaintext connections are closed as soon as they are no longer allowed. This module only enforces
the two flags; manager.py sets them, by the rules in actors/peering/plaintext_fallback.py.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterable
from typing import Final

from trouped.transport.peers.frame import ZMTP_FIRST_BYTE
from trouped.transport.peers.zeromq.relay import Pair, SocketRelay

GREETING_SECONDS: Final = 0.1
"""How long to wait for a dialled peer to send ZeroMQ's greeting, which shows that it has no TLS.

A TLS server never sends first, so only a plaintext peer sends anything during this wait.
"""
RETRY_TLS_SECONDS: Final = 10.0
"""How often TLS is tried again for an outbound connection that has fallen back to plaintext."""


class PlaintextFallback:
    """Tracks whether a TLS tunnel may use plaintext, and closes forbidden plaintext connections.

    The thread that owns the tunnel writes the flags `is_enabled` and `has_http_peer`. Handshake
    threads read them.
    """

    def __init__(self, relay: SocketRelay, *, is_enabled: bool) -> None:
        self.is_enabled = is_enabled
        """Whether plaintext is allowed in both directions."""
        self.has_http_peer = False
        """Whether a peer still runs at an http:// URL, so that inbound plaintext is needed."""
        self._relay = relay
        self._lock = threading.Lock()  # guards `_inbound`
        self._inbound: list[Pair] = []
        self._next_retry = time.monotonic() + RETRY_TLS_SECONDS

    @property
    def accepts_inbound(self) -> bool:
        """Whether a plaintext ZeroMQ connection is accepted on a TLS port."""
        return self.is_enabled or self.has_http_peer

    def track_inbound(self, pair: Pair) -> None:
        """Remember an accepted plaintext connection for `close_forbidden`. Thread-safe."""
        with self._lock:
            self._inbound.append(pair)

    def close_forbidden(self, outbound: Iterable[Pair]) -> None:
        """Close the plaintext connections that are no longer allowed.

        The candidates are those in `outbound` and the inbound ones that were passed to
        `track_inbound`.
        """
        with self._lock:
            self._inbound = [pair for pair in self._inbound if pair.is_open]
            pairs = [] if self.accepts_inbound else list(self._inbound)
        if not self.is_enabled:
            pairs += outbound
        for pair in pairs:
            self._relay.call(pair.close)

    def should_retry_tls(self, now: float) -> bool:
        """Return True once every RETRY_TLS_SECONDS while the fallback is enabled."""
        if not self.is_enabled or now < self._next_retry:
            return False
        self._next_retry = now + RETRY_TLS_SECONDS
        return True


def greets_in_plaintext(remote: socket.socket) -> bool:
    """Return whether a dialled peer sends ZeroMQ's greeting unprompted, and so has no TLS."""
    timeout = remote.gettimeout()
    remote.settimeout(GREETING_SECONDS)
    try:
        return remote.recv(1, socket.MSG_PEEK) == ZMTP_FIRST_BYTE
    except TimeoutError:
        return False
    finally:
        remote.settimeout(timeout)
