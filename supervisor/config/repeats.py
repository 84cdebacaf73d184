"""Finds flags that are given twice, where the dropped value may be what protects a server."""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

from trouped.base.flag import Kind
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


def repeat_problems(names: Iterable[str], also: Container[str] = ()) -> Iterator[str]:
    """Yield a refusal for each of the repeated flags that is protective, or is in `also`."""
    for name in dict.fromkeys(names):
        if _protects(name) or name in also:
            yield f"--{name} is given twice, with different values: keep one"


def without_overridden(words: Sequence[str]) -> list[str]:
    """Drop each one-word flag that a later word overrides, for tools that have default flags."""
    names = [word.partition("=")[0].lstrip("-") for word in words]
    single = {name for name in names if name in SETTINGS and not SETTINGS[name].accumulates}
    return [
        word
        for index, (word, name) in enumerate(zip(words, names, strict=True))
        if name not in single
        or name not in names[index + 1 :]
        or not ("=" in word or (word.startswith("-") and SETTINGS[name].kind is Kind.BOOL))
    ]
