"""Resolves host names for a member that is about to bootstrap or join a cluster.

Under a container orchestrator, a new container's name is often not yet in DNS when its process
starts. Like etcd, the member therefore retries failed lookups, for up to 30 seconds in total.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from typing import Final

RESOLVE_TIMEOUT_SECONDS: Final = 30.0
RETRY_SECONDS: Final = 1.0


def resolve_host(host: str) -> str:
    """Return the first address of a host, IPv4 preferred, as Go does; "" if there is none."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):  # UnicodeError: a malformed name such as "m1..example"
        return ""
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return str(found[0][4][0])


def retrying_resolver(
    log: Callable[..., None],
    resolve: Callable[[str], str] = resolve_host,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> Callable[[str], str]:
    """Return a function that resolves a host name, and retries while the name is unknown.

    All calls of that function share one deadline, RESOLVE_TIMEOUT_SECONDS from now. After the
    deadline, an unknown name yields "". Each failed attempt is logged with etcd's message.
    """
    end = clock() + RESOLVE_TIMEOUT_SECONDS

    def wait_for(host: str) -> str:
        while not (address := resolve(host)) and clock() < end:
            log("warn", "failed to resolve URL Host", host=host, **{"retry-interval": "1s"})
            sleep(RETRY_SECONDS)
        return address

    return wait_for
