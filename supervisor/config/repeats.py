"""Finds flags that are given twice, where the dropped value may be what protects a server."""

from collections.abc import Iterable, Iterator
from typing import Final

from trouped.base.settings import SETTINGS

_SECTIONS: Final = ("Security", "Auth", "Unsafe")
_PREFIXES: Final = ("backup-", "follow-", "peer-", "unsafe-", "audit-log", "discovery-insecure-")
_OTHERS: Final = (
    *("config-file", "data-dir", "wal-dir", "initial-cluster-token", "initial-root-password-file"),
    *("key-browser-cert-auth", "enable-faults", "discovery-cacert", "discovery-cert"),
    *("cacert", "cert", "key", "insecure-skip-tls-verify", "insecure-discovery"),  # of the proxies
    "namespace",
)


def _protects(name: str) -> bool:
    is_in_section = name in SETTINGS and SETTINGS[name].section in _SECTIONS
    return is_in_section or name.startswith(_PREFIXES) or name in _OTHERS


def repeat_problems(names: Iterable[str]) -> Iterator[str]:
    """Yield a refusal for each protective flag among those that were given different values."""
    for name in filter(_protects, dict.fromkeys(names)):
        yield f"--{name} is given twice, with different values: keep one"
