"""From peer URLs to what ZeroMQ binds and dials.

Host names are looked up on threads of their own: libzmq would do it on the thread that serves all
connections, and a name server that does not answer takes seconds: every heartbeat would wait.
"""

from __future__ import annotations

import ipaddress
import math
import os
import queue
import re
import socket
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import zmq

from trouped.base.records import slotted

RETRY_LOOKUP_SECONDS: Final = 1.0
CLOSE_SECONDS: Final = 0.2
SOCKET_PATH_BYTES_MAX: Final = 107
HOST_LENGTH_MAX: Final = 253
HOSTS_MAX: Final = 4096
THREADS_MAX: Final = 8
"""Lookups at a time: one name that DNS is slow for must not delay the other peers."""
_ZONE: Final = re.compile(r"[A-Za-z0-9_.-]{1,15}")
"""The network interface of an IPv6 address, as far as libzmq takes its name."""


class PeerUrlError(ValueError):
    """A peer URL that names nothing to bind or dial."""


class PeerBindError(OSError):
    """A peer URL that can't be listened on."""


def split_url(url: str) -> tuple[str, int]:
    """Return (host, port) of http://host:port; ("/path", 0) of unix://path.

    https:// is the same place: who speaks TLS asks `is_secure`. Raises PeerUrlError.
    """
    scheme, _, rest = url.partition("://")
    if scheme in ("unix", "unixs") and rest:
        path = rest if rest.startswith("/") else f"./{rest}"
        if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
            raise PeerUrlError(f"peer URL {url!r}: too long for the path of a socket")
        return path, 0
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise PeerUrlError(f"peer URL {url!r}: {error}") from error
    if scheme not in ("http", "https") or port is None:
        raise PeerUrlError(f"peer URL {url!r} is not http://host:port")
    host, percent, zone = (host or "0.0.0.0").partition("%")
    if len(host) > HOST_LENGTH_MAX:
        raise PeerUrlError(f"peer URL {url!r}: too long for the name of a host")
    if percent:
        zone = zone.removeprefix("25")  # escaped in a URL, but members of older releases don't
        if _ZONE.fullmatch(zone) is None:
            raise PeerUrlError(f"peer URL {url!r}: no network interface has such a name")
    return host + percent + zone, port


def is_secure(url: str) -> bool:
    """Tell whether members speak TLS there. On the way to a Unix socket nobody else can listen."""
    return url.startswith("https://")


def split_urls(urls: Iterable[str]) -> list[tuple[str, int]]:
    """Return host and port of each URL that has them; a mistake in it is of whoever gave it."""
    found = []
    for url in urls:
        with suppress(PeerUrlError):
            found.append(split_url(url))
    return found


def endpoint(address: str, port: int) -> str:
    """Return ZeroMQ's endpoint of a numeric address, or of a socket's path when `port` is 0."""
    if "/" in address:
        return f"ipc://{address}"
    return f"tcp://[{address}]:{port}" if ":" in address else f"tcp://{address}:{port}"


def is_numeric(host: str) -> bool:
    """Tell whether a host needs no look-up: an IP address, or the path of a socket."""
    if "/" in host:
        return True
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def look_up(host: str) -> tuple[str, ...]:
    """Return the addresses of a host name, IPv4 before IPv6; none if there is none (now). Waits."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return ()
    found.sort(key=lambda entry: entry[0] != socket.AF_INET)
    return tuple(dict.fromkeys(str(entry[4][0]) for entry in found))


def local_address(target: str) -> str:
    """Return the address that this machine has to the host of a TCP endpoint; nothing is sent."""
    host = urlsplit(target).hostname or ""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((host, 1))
        except OSError:
            return host
        return str(probe.getsockname()[0])


def bind(socket_: zmq.Socket[bytes], urls: Sequence[str]) -> None:
    """Listen on URLs. Raises PeerUrlError, and PeerBindError with the URL and the reason."""
    for url in urls:
        host, port = split_url(url)
        addresses = (host,) if is_numeric(host) else look_up(host)
        if not addresses:
            raise PeerBindError(f"listen {url}: no such host")
        address = addresses[0]
        socket_.setsockopt(zmq.IPV6, int(":" in address))
        try:
            socket_.bind(endpoint(address, port))
        except zmq.ZMQError as error:
            raise PeerBindError(f"listen {url}: {error.strerror}") from error


def adopt(socket_: zmq.Socket[bytes], descriptors: Sequence[int]) -> None:
    """Listen on sockets that somebody else has opened and keeps open; they become ZeroMQ's."""
    for descriptor in descriptors:
        socket_.setsockopt(zmq.USE_FD, descriptor)
        # libzmq opens nothing then, but wants an address that it could.
        with socket.socket(fileno=os.dup(descriptor)) as opened:
            path = opened.getsockname() if opened.family == socket.AF_UNIX else ""
        socket_.bind(f"ipc://{path}" if path else "tcp://127.0.0.1:*")
    socket_.setsockopt(zmq.USE_FD, -1)


@slotted
class _Host:
    """What is known of a host name; its next look-up may begin at `next_look` (CLOCK_MONOTONIC)."""

    name: str
    addresses: tuple[str, ...] = ()
    next_look: float = -math.inf
    is_waiting: bool = False  # for the thread: a slow look-up must not pile up


class Resolver:
    """Addresses of host names, looked up in the background. `find` never waits.

    Strangers may name hosts too: of more than HOSTS_MAX those named first are forgotten.
    """

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self._wanted: queue.SimpleQueue[_Host | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []

    def find(self, host: str, now: float) -> tuple[str, ...]:
        """Return the addresses of a host as far as known; an unknown one is being looked up."""
        if is_numeric(host):
            return (host,)
        known = self._hosts.get(host)
        if known is None or not known.addresses:
            self.refresh(host, now)
            known = self._hosts.get(host)
        return known.addresses if known is not None else ()

    def refresh(self, host: str, now: float) -> None:
        """Look a host up again, at most once a second; until then the old addresses count."""
        if is_numeric(host):
            return
        known = self._hosts.get(host)
        if known is None:
            if self._wanted.qsize() >= HOSTS_MAX:
                return
            if len(self._hosts) >= HOSTS_MAX:
                del self._hosts[next(iter(self._hosts))]
            known = self._hosts[host] = _Host(host)
        if known.is_waiting or now < known.next_look:
            return
        known.next_look = now + RETRY_LOOKUP_SECONDS
        if len(self._threads) < min(len(self._hosts), THREADS_MAX):
            self._threads.append(threading.Thread(target=self._serve, name="resolver", daemon=True))
            self._threads[-1].start()
        known.is_waiting = True
        self._wanted.put(known)

    def close(self) -> None:
        """Let the threads end; a look-up that takes long is not waited for."""
        for _ in self._threads:
            self._wanted.put(None)
        for thread in self._threads:
            thread.join(CLOSE_SECONDS)

    def _serve(self) -> None:
        while host := self._wanted.get():
            host.addresses = look_up(host.name) or host.addresses
            host.is_waiting = False
