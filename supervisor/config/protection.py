"""Protection that was asked for is in effect, or the member does not start.

Protection is certificates, the root password, the backup and its encryption, and the place of the
data. Such a setting can lack its effect in two ways: the member has not read it, or it has nothing
to act on. Both are judged by the resulting configuration, so a misplaced key is harmless if
another setting gives the same protection. No message repeats a value, which may be a secret.

A server's own certificate restricts no client, so one beside `http` URLs is no reason to stop
(defaults.py warns). A member without data also stops if it was told of a cluster in vain, because
it would found another.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from trouped.base.flag import Flag, Kind
from trouped.base.settings import SETTINGS
from trouped.net.go_syntax import parse_duration
from trouped.supervisor.config.command_line import FlagValues, Unread
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.flags import default_value
from trouped.supervisor.config.repeats import repeat_problems
from trouped.supervisor.image import may_have_data


def _client_tls(config: Config) -> str:
    return "" if config.speaks_tls else "an https URL in listen-client-urls"


def _client_mtls(config: Config) -> str:
    return _client_tls(config) or ("" if config.trusted_ca_file else "trusted-ca-file")


def _peer_tls(config: Config) -> str:
    is_secure = any(url.scheme == "https" for url in config.listen_peer_urls)
    return "" if is_secure else "an https URL in listen-peer-urls"


def _peer_mtls(config: Config) -> str:
    if lack := _peer_tls(config):
        return lack
    if config.peer_auto_tls and not config.peer_cert_file:
        return "peer-cert-file, because peer-auto-tls verifies no certificate"
    return "" if config.peer_trusted_ca_file else "peer-trusted-ca-file"


def _backup(config: Config) -> str:
    return "" if config.backup_url else "backup-url"


def _nothing(_: Config) -> str:
    return ""


RECIPIENT_FLAGS: Final = ("backup-recipient", "backup-recipients-file")
_NEEDS: Final[dict[str, Callable[[Config], str]]] = {
    name: need
    for need, names in (
        (_client_mtls, ("client-cert-auth", "trusted-ca-file")),
        (_client_mtls, ("client-crl-file", "client-cert-allowed-hostname")),
        (_client_tls, ("cert-file", "key-file", "auto-tls")),
        (_peer_mtls, ("peer-client-cert-auth", "peer-trusted-ca-file", "peer-crl-file")),
        (_peer_mtls, ("peer-cert-allowed-cn", "peer-cert-allowed-hostname")),
        (_peer_tls, ("peer-cert-file", "peer-key-file", "peer-auto-tls")),
        (_backup, RECIPIENT_FLAGS),
        (_backup, ("backup-interval", "backup-snapshot-interval", "backup-retention")),
        (_nothing, ("backup-url", "initial-root-password-file", "data-dir")),
        (_nothing, ("peer-curve-secret-file", "peer-curve-allow-dir")),
        (_nothing, ("follow-cacert", "follow-cert")),
    )
    for name in names
}
"""The protective flags, each with a function that returns what it lacks to take effect, or ""."""

_OWN_CERTIFICATE: Final = (_client_tls, _peer_tls)
"""The needs of the flags that give a listener its certificate."""
_CLUSTER_FLAGS: Final = ("initial-cluster", "initial-cluster-state", "follow")

_OTHER_NAMES: Final = {
    "ca-file": "trusted-ca-file",  # until etcd 3.3
    "peer-ca-file": "peer-trusted-ca-file",
    "root-password": "initial-root-password-file",  # in Bitnami's image
    "root-password-file": "initial-root-password-file",
    "initial-root-password": "initial-root-password-file",
    # The names that a section of the file, or the peers' flags, suggest.
    "crl-file": "client-crl-file",
    "allowed-hostname": "client-cert-allowed-hostname",
    "client-transport-security.allowed-cn": "client-cert-allowed-hostname",
    "client-auto-tls": "auto-tls",
    "client-trusted-ca-file": "trusted-ca-file",
    "allowed-cn": "peer-cert-allowed-cn",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "peer-cert-auth": "peer-client-cert-auth",
}


def _letters(name: str) -> str:
    return re.sub("[^a-z]", "", name.lower())


_BY_LETTERS: Final = {
    _letters(spelling): SETTINGS[name]
    for spelling, name in (
        *((name, name) for name in (*_NEEDS, *_CLUSTER_FLAGS)),
        *((SETTINGS[name].file_key or name, name) for name in _NEEDS),
        *_OTHER_NAMES.items(),
    )
}


def check_protection(config: Config, settings: FlagValues) -> None:
    """Raise ConfigError, with all that must change, if a protective setting has no effect."""
    may_found = config.initial_cluster_state == "new" and not _has_data(config)
    problems = [
        *repeat_problems(settings.replaced, _CLUSTER_FLAGS if may_found else ()),
        *_unread_problems(config, settings),
        *_unmet_needs(config, settings),
    ]
    if problems:
        raise ConfigError("; ".join(dict.fromkeys(problems)))


def _unread_problems(config: Config, settings: FlagValues) -> Iterator[str]:
    wants_tls = any("https://" in text for unread in settings.unread for text in unread.texts)
    for unread in settings.unread:
        if not ((flag := _meant(unread.name)) and _asks(unread, flag, config)):
            continue
        need = _NEEDS.get(flag.name)
        if need is None and _has_data(config):
            continue
        if need in _OWN_CERTIFICATE and need(config) and not wants_tls:
            continue
        if not _is_in_effect(unread, flag, config, settings):
            remedy = _remedy(flag, config)
            yield f"{unread.name} has no effect, because {unread.reason}: remove it, and {remedy}"


def _has_data(config: Config) -> bool:
    return may_have_data(Path(config.data_dir)) or may_have_data(config.wal_directory)


def _unmet_needs(config: Config, settings: FlagValues) -> Iterator[str]:
    for name, need in _NEEDS.items():
        is_set = settings.values[name] not in (default_value(SETTINGS[name]), ("",))
        if not (is_set and need not in _OWN_CERTIFICATE and (lack := need(config))):
            continue
        if name.endswith("client-cert-auth") and lack.endswith("trusted-ca-file"):
            yield f"{name} would trust every CA of the system: set {lack} to those that you mean"
        else:
            yield f"{name} has no effect without {lack}: set that, or remove {name}"


def _meant(name: str) -> Flag | None:
    """Return the checked flag that a name means, whatever its level, case and punctuation."""
    levels = [_letters(level) for level in name.split(".")]
    side = "peer" if any("peer" in level for level in levels[:-1]) else ""
    for start in range(len(levels)):
        tail = re.sub("^(etcd|trouped)?(cfg)?(experimental)?", "", "".join(levels[start:]))
        if flag := _BY_LETTERS.get(side + tail) or _BY_LETTERS.get(tail):
            return flag
    if "backup" in (letters := "".join(levels)) and "recipient" in letters:
        return SETTINGS["backup-recipients-file" if "file" in letters else "backup-recipient"]
    return None


def _asks(unread: Unread, flag: Flag, config: Config) -> bool:
    is_bool = flag.kind is Kind.BOOL
    off = ("", "false", "f", "0", "n", "no", "off") if is_bool else ("", "false")
    if any(text.lower() not in off for text in unread.texts):
        return True
    # A template that has lost its key must not yield a plain backup.
    is_plain = bool(config.backup_url) and set(RECIPIENT_FLAGS).isdisjoint(config.explicit)
    return flag.name in RECIPIENT_FLAGS and is_plain


def _is_in_effect(unread: Unread, flag: Flag, config: Config, settings: FlagValues) -> bool:
    used = settings.values[flag.name]
    if flag.kind is Kind.BOOL:  # a CA file implies client-cert-auth; a certificate, auto-tls
        return not _NEEDS[flag.name](config)
    if flag.kind is Kind.DURATION:
        return all(_nanoseconds(text) == used for text in unread.texts)
    if flag.name == "data-dir":
        default = os.path.abspath(config.data_dir)
        return bool(used) or all(os.path.abspath(text) == default for text in unread.texts)
    if flag.name == "initial-cluster":
        used = config.initial_cluster_text
    have = _items(map(str, used if isinstance(used, tuple) else (used,)))
    return bool(have) and _items(unread.texts) <= have


def _items(texts: Iterable[str]) -> set[str]:
    return {item.strip() for text in texts for item in text.split(",")} - {""}


def _nanoseconds(text: str) -> int | None:
    try:
        return int(text) if text.isdecimal() else parse_duration(text)
    except ValueError:
        return None


def _remedy(flag: Flag, config: Config) -> str:
    # A member that has run like this must not be pointed at an empty directory.
    note = f" (any data so far is in {config.data_dir})" if flag.name == "data-dir" else ""
    if not config.config_file:
        return f"set --{flag.name}{note}"
    if not flag.file_key:
        return f"use flags instead of --config-file, because no file can set --{flag.name}"
    section, _, key = flag.file_key.rpartition(".")
    place = f" under {section}" if section else ""
    return f"set {key}{place} in {config.config_file}{note}"
