"""Addresses of host names: what a member asks for before it founds or joins a cluster.

Where containers are scheduled the name of a new one is often not known yet when its process
starts, so who needs an address waits for it, as etcd does.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from typing import Final

PATIENCE_SECONDS: Final = 30.0
RETRY_SECONDS: Final = 1.0


def resolve_host(host: str) -> str:
    """Return the first address of a host, IPv4 preferred, as Go does; "" if there is none."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):  # the second for what is no name at all, as "m1..example"
        return ""
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return str(found[0][4][0])


def patient(
    log: Callable[..., None],
    resolve: Callable[[str], str] = resolve_host,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> Callable[[str], str]:
    """Return a resolver that waits for names nobody knows, PATIENCE_SECONDS in all.

    `log` is called for each try in vain, with etcd's message.
    """
    end = clock() + PATIENCE_SECONDS

    def wait_for(host: str) -> str:
        while not (address := resolve(host)) and clock() < end:
            log("warn", "failed to resolve URL Host", host=host, **{"retry-interval": "1s"})
            sleep(RETRY_SECONDS)
        return address

    return wait_for
