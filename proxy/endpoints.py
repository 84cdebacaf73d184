"""Whom a proxy stands before: the members in DNS, if it is to look there."""

from __future__ import annotations

import socket
from contextlib import closing
from typing import Final

from trouped.net.dial_errors import dial_error
from trouped.net.urls import split_host_port
from trouped.supervisor.bootstrap.srv_records import Lookup, SrvRecord, client_records, lookup_srv
from trouped.supervisor.config.errors import StartError
from trouped.supervisor.logs.sink import LogSink

DIAL_SECONDS: Final = 5.0


def discover(
    sink: LogSink,
    domain: str,
    suffix: str,
    *,
    authority: str,
    insecure: bool,
    lookup: Lookup = lookup_srv,
) -> list[tuple[str, SrvRecord]]:
    """Return URL and record of the members that a domain names; none without a domain.

    Unless `insecure` only those count that speak TLS and can be reached. Raises StartError.
    """
    if not domain:
        return []
    found = client_records(domain, suffix, lookup)
    told = {"srv-server": domain, "endpoints": [url for url, _ in found]}
    sink.log("info", "discovered cluster from SRV", **told)
    if insecure:
        return found
    sink.log("info", "validating discovered SRV endpoints", **told)
    if authority:
        _check_authority(authority)
    faults = {url: _fault_of(url) for url, _ in found}
    valid = [(url, record) for url, record in found if not faults[url]]
    told["endpoints"] = [url for url, _ in valid]
    if any(faults.values()):
        error = ",".join(filter(None, faults.values()))
        sink.log("warn", "failed to validate discovered endpoints", **told, error=error)
    else:
        sink.log("info", "using validated discovered SRV endpoints", **told)
    return valid


def _check_authority(path: str) -> None:
    from trouped.net.tls.certificates import CertificateError, make_client_context

    try:
        make_client_context("h2", authority=path)
    except CertificateError as error:
        raise StartError(str(error)) from None


def _fault_of(url: str) -> str:
    """Say, as etcd does, why an endpoint is not used; "" if it is."""
    if not url.startswith("https://"):
        return f'"{url}" is insecure'
    host, port = split_host_port(url.removeprefix("https://"))
    try:
        with closing(socket.create_connection((host, int(port)), DIAL_SECONDS)):
            return ""
    except OSError as error:
        return f'"{url}" failed to dial ({dial_error(host, int(port), error)})'


def addresses_of(host: str) -> list[str]:
    """Return all addresses of a host, IPv4 first; none of one that nobody knows."""
    if not host:
        return []
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(info[4][0]) for info in found))
