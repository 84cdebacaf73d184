"""Finds a proxy's backend members through DNS SRV records, and resolves host names."""

import socket
from contextlib import closing
from typing import Final

from trouped.daemon.log_sink import LogSink
from trouped.net.dial_errors import dial_error
from trouped.net.srv_records import SrvRecord, client_records
from trouped.net.urls import split_host_port

DIAL_SECONDS: Final = 5.0


def discover(
    sink: LogSink, domain: str, suffix: str, *, insecure: bool
) -> list[tuple[str, SrvRecord]]:
    """Return the URL and SRV record of each member in a domain; nothing if `domain` is empty.

    Unless `insecure` is set, only reachable https endpoints are returned. Raises StartError.
    """
    if not domain:
        return []
    found = client_records(domain, suffix)
    fields = {"srv-server": domain, "endpoints": [url for url, _ in found]}
    sink.log("info", "discovered cluster from SRV", **fields)
    if insecure:
        return found
    sink.log("info", "validating discovered SRV endpoints", **fields)
    faults = {url: _fault_of(url) for url, _ in found}
    valid = [(url, record) for url, record in found if not faults[url]]
    fields["endpoints"] = [url for url, _ in valid]
    if any(faults.values()):
        error = ",".join(filter(None, faults.values()))
        sink.log("warn", "failed to validate discovered endpoints", **fields, error=error)
    else:
        sink.log("info", "using validated discovered SRV endpoints", **fields)
    return valid


def _fault_of(url: str) -> str:
    """Return etcd's message for why a discovered endpoint is unusable, or "" if it is usable."""
    if not url.startswith("https://"):
        return f'"{url}" is insecure'
    host, port = split_host_port(url.removeprefix("https://"))
    try:
        with closing(socket.create_connection((host, int(port)), DIAL_SECONDS)):
            return ""
    except OSError as error:
        return f'"{url}" failed to dial ({dial_error(host, int(port), error)})'


def addresses_of(host: str) -> list[str]:
    """Return all IP addresses of a host, IPv4 first; an empty list if it does not resolve."""
    if not host:
        return []
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(info[4][0]) for info in found))
