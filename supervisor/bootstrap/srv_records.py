"""Clusters in DNS: who serves `_etcd-client._tcp.DOMAIN` and its like, by SRV records.

Records that say `-ssl` are of who speaks TLS. Errors are in Go's words.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from trouped.supervisor.config.errors import StartError

PATIENCE_SECONDS: Final = 10.0
"""For the servers that /etc/resolv.conf names, all together: two tries of Go's."""


class SrvRecord(NamedTuple):
    """Who serves something. `target` is a host name with its last dot."""

    target: str
    port: int
    priority: int = 0
    weight: int = 0

    @property
    def host(self) -> str:
        """The host as URLs have it, without the last dot."""
        return self.target.removesuffix(".")


class LookupFailedError(Exception):
    """There are no such records, or nobody could be asked."""


Lookup = Callable[[str, str], Sequence[SrvRecord]]
"""Service and domain -> its records."""


def lookup_srv(service: str, domain: str) -> list[SrvRecord]:
    """Ask DNS for `_service._tcp.domain`; who is to be asked first comes first."""
    import dns.exception  # as much as all that a member loads: only who looks for records needs it
    import dns.resolver

    name = f"_{service}._tcp.{domain}"
    server = ""
    try:
        resolver = dns.resolver.Resolver()
        server = f" on {resolver.nameservers[0]}:{resolver.port}" if resolver.nameservers else ""
        found = resolver.resolve(name, "SRV", search=True, lifetime=PATIENCE_SECONDS)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        reason = "no such host"
    except dns.resolver.NoNameservers:
        reason = "server misbehaving"
    except dns.exception.Timeout:
        reason = "i/o timeout"
    except dns.exception.DNSException as error:
        reason = str(error)
    else:
        records = [
            SrvRecord(str(each.target), int(each.port), int(each.priority), int(each.weight))
            for each in found
        ]
        return sorted(records, key=lambda record: (record.priority, -record.weight))
    raise LookupFailedError(f"lookup {name}{server}: {reason}")


def service_name(service: str, suffix: str, *, secure: bool) -> str:
    """Return `etcd-client-ssl-suffix` and its like, as --discovery-srv-name makes them."""
    return service + ("-ssl" if secure else "") + (f"-{suffix}" if suffix else "")


def client_records(
    domain: str, suffix: str, lookup: Lookup = lookup_srv
) -> list[tuple[str, SrvRecord]]:
    """Return URL and record of each who serves clients. Raises StartError with etcd's text."""
    found: list[tuple[str, SrvRecord]] = []
    errors = []
    for scheme in ("https", "http"):
        try:
            records = lookup(service_name("etcd-client", suffix, secure=scheme == "https"), domain)
        except LookupFailedError as error:
            errors.append(str(error))
            continue
        found += [(f"{scheme}://{each.target}:{each.port}", each) for each in records]
    if len(errors) == 2:
        raise StartError(f"dns lookup errors: {errors[0]} and {errors[1]}")
    return found
