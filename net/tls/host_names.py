"""Matches a host against the subject alternative names of a certificate, by Go's rules.

A wildcard is a whole first label and stands for exactly one label. Unlike OpenSSL, Go lets it match
underscores and needs only one label after it (`*.etcd`). The Common Name never counts.
"""

from __future__ import annotations

import ipaddress
import re
import string
from collections.abc import Iterable
from typing import Final

_LABEL: Final = r"[a-z0-9_][a-z0-9_-]*"
_HOST: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*\.?")
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def names_for(host: str) -> set[str]:
    """Return the DNS names, in lower case, of which a certificate for `host` must contain one."""
    host = host.translate(_ASCII_LOWER)
    if not _HOST.fullmatch(host):
        return {host} - {"", "."}
    relative = host.removesuffix(".")
    parent = relative.partition(".")[2]
    return {host, relative, f"*.{parent}"} if parent else {host, relative}


def matches(wanted: str, shown: Iterable[tuple[str, str]]) -> bool:
    """Whether a `subjectAltName` of `getpeercert` is valid for a host name or an IP address."""
    address = _address(wanted[1:-1] if wanted.startswith("[") and wanted.endswith("]") else wanted)
    if address is not None:
        return any(
            kind == "IP Address" and _address(value.strip()) == address for kind, value in shown
        )
    names = names_for(wanted)
    return any(kind == "DNS" and name.translate(_ASCII_LOWER) in names for kind, name in shown)


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
