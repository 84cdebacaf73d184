"""Completes a Config with the settings that are derived from other settings.

These include default names and addresses, and the actual defaults of flags whose value 0 or ""
means "use the default".
"""

import re
import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from trouped.api.auth.token_factory import key_warning_of
from trouped.base.flag import DEFAULT
from trouped.net.go_syntax import HOUR, SECOND, duration_error, parse_duration
from trouped.net.urls import Url, parse_initial_cluster, parse_url, split_host_port
from trouped.policy.memory import needed_bytes, saves_memory
from trouped.supervisor.config import host_limits
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.feature_gates import resolve_gates
from trouped.supervisor.config.flags import FLAGS, field_value, read_value
from trouped.supervisor.image import default_data_dir

if TYPE_CHECKING:
    from trouped.supervisor.config.config import Config, Entries

DEFAULT_NAME: Final = FLAGS["name"].default
GATES_WITH_EFFECT: Final = frozenset(
    {"CompactHashCheck", "InitialCorruptCheck", "StopGRPCServiceOnDefrag"}
)


def complete(config: Config) -> Config:
    """Return `config`, which must already be validated, with its derived settings filled in."""
    config = _with_default_host(replace(config, **_replacements_for_zeros(config)))
    text = config.initial_cluster_text
    if config.name != DEFAULT_NAME and text == FLAGS["initial-cluster"].default:
        name = config.name or DEFAULT_NAME
        text = ",".join(f"{name}={url}" for url in config.initial_advertise_peer_urls)
    try:
        cluster = parse_initial_cluster(text, config.name)
    except ValueError:
        # Only a member without data needs the list; `check_bootstrap` reports the error then.
        cluster = {}
    seconds, revisions = _retention(config.auto_compaction_mode, config.auto_compaction_retention)
    warnings = config.warnings + _warnings(config)
    data_dir = config.data_dir
    if not data_dir:
        data_dir = default_data_dir(config.name)
        warnings += (("'data-dir' was empty; using default", {"data-dir": data_dir}),)
    if survivor := config.force_new_cluster_on:
        config = replace(config, force_new_cluster=survivor == config.name)
        if not config.force_new_cluster:
            warnings += (("--force-new-cluster-on names another member", {"name": survivor}),)
    cores, memory_bytes = host_limits.usable_cores(), host_limits.usable_memory_bytes()
    config = _with_gateways(config, cores, memory_bytes)
    return replace(
        config,
        data_dir=data_dir,
        initial_cluster=cluster,
        initial_cluster_text=text,
        auto_compaction_seconds=seconds,
        auto_compaction_revisions=revisions,
        quota_backend_bytes=max(-1, config.quota_backend_bytes),
        watch_progress_notify_interval_seconds=max(
            0.1, config.watch_progress_notify_interval_seconds
        ),
        saves_memory=saves_memory(memory_bytes, config),
        cores=cores,
        warnings=warnings,
    )


def _replacements_for_zeros(config: Config) -> dict[str, Any]:
    """Return the new values of the fields that are zero and whose flag has an `if_zero`."""
    found = {}
    for flag in FLAGS.values():
        if flag.if_zero and not getattr(config, flag.field):
            text = flag.default if flag.if_zero == DEFAULT else flag.if_zero
            found[flag.field] = field_value(flag, read_value(flag, text, ()))
    return found


def _with_gateways(config: Config, cores: int, memory_bytes: int) -> Config:
    """Return `config` with the numbers of active gateway actors and of standby gateways.

    A standby gateway is a spare that serves HTTP endpoints and new clients while the active gateway
    is stuck.

    If --gateways is not 0, there is no standby. Otherwise the number depends on the available cores
    and memory, and one standby is added if that number is 1. Two or more active gateways need no
    standby, because the others keep serving while one is stuck.
    """
    if config.gateways:
        return config
    gateways = host_limits.default_gateways(cores, memory_bytes)
    while gateways > 1 and 0 < memory_bytes < needed_bytes(replace(config, gateways=gateways)):
        gateways -= 1
    return replace(config, gateways=gateways, standby_gateways=int(gateways == 1))


def _retention(mode: str, text: str) -> tuple[float, int]:
    """Parse --auto-compaction-retention by etcd's rules, and return (seconds, revisions).

    Periodic mode uses the seconds and revision mode the revisions; the unused value is 0. A plain
    number means hours in periodic mode and revisions in revision mode. In revision mode, a duration
    is converted to nanoseconds, and that number is taken as a count of revisions. This makes little
    sense, but etcd accepts it, so trouped does too.
    """
    text = text or "0"
    try:
        if re.fullmatch(r"\+?[0-9]+", text) and int(text) < 1 << 63:
            number = int(text)
            nanoseconds = number * HOUR
        else:
            nanoseconds = number = parse_duration(text)
    except ValueError:
        raise ConfigError.at_start(
            f"error parsing CompactionRetention: {duration_error(text)}"
        ) from None
    return (nanoseconds / SECOND, 0) if mode == "periodic" else (0.0, number)


def _with_default_host(config: Config) -> Config:
    """Replace localhost in the default advertised URLs with this machine's address.

    This applies only to URLs whose listener is bound to 0.0.0.0.
    """
    peers, clients = config.initial_advertise_peer_urls, config.advertise_client_urls
    found: list[str] = []

    def advertised(urls: tuple[Url, ...], flag: str, listen: tuple[Url, ...]) -> tuple[Url, ...]:
        if [url.text for url in urls] != [FLAGS[flag].default] or not listen or listen[0].is_unix:
            return urls
        listened, port = split_host_port(listen[0].host)
        if listened != "0.0.0.0" or not (own := _default_host()):
            return urls
        found.append(own)
        return (parse_url(f"{urls[0].scheme}://{own}:{port}"),)

    peers = advertised(peers, "initial-advertise-peer-urls", config.listen_peer_urls)
    clients = advertised(clients, "advertise-client-urls", config.listen_client_urls)
    if not found:
        return config
    fields: dict[str, object] = {"host": found[0]}
    note = ("detected default host for advertise", fields)
    return replace(
        config,
        initial_advertise_peer_urls=peers,
        advertise_client_urls=clients,
        notes=(*config.notes, note),
    )


def _default_host() -> str:
    """Return the source address of the default route, or "" if there is none. Sends no packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # TEST-NET-1 is never on the local network
            return str(probe.getsockname()[0])
        except OSError:
            return ""


def _warnings(config: Config) -> Entries:
    """Return warnings about settings that are accepted but probably not what the user wants."""
    found: list[tuple[str, dict[str, object]]] = []
    if not config.listen_client_http_urls:
        text = "Running http and grpc server on single port."
        found.append((f"{text} This is not recommended for production.", {}))
    for url in config.listen_client_urls + config.listen_client_http_urls:
        text = "scheme is http or unix while"
        shown: dict[str, object] = {"client-url": str(url)}
        if not url.is_secure and (config.cert_file or config.key_file):
            ignored = "key and cert files are present; ignoring key and cert files"
            found.append((f"{text} {ignored}", shown))
        if not url.is_secure and config.client_cert_auth:
            ignored = "--client-cert-auth is enabled; ignoring client cert auth for this URL"
            found.append((f"{text} {ignored}", shown))
    peer_files = config.peer_cert_file or config.peer_key_file
    for name, urls, is_set in (
        ("auto-tls", config.listen_client_urls + config.listen_client_http_urls, config.auto_tls),
        ("peer-auto-tls", config.listen_peer_urls, config.peer_auto_tls),
        ("peer-cert-file", config.listen_peer_urls, peer_files),
    ):
        if is_set and not any(url.is_secure for url in urls):
            found.append((f"--{name} has no effect on the listeners, whose URLs are not https", {}))
    if config.name == DEFAULT_NAME:
        text = (
            "it isn't recommended to use default name, please set a value for --name. Note that "
            "etcd might run into issue when multiple members have the same default name"
        )
        found.append((text, {"name": config.name}))
    if reason := key_warning_of(config.auth_token):
        text = "the key of --auth-token is short, so tokens may be forged; use a longer key"
        found.append((text, {"reason": reason}))
    without = sorted(name for name in config.explicit if not FLAGS[name].has_effect)
    defaults = resolve_gates({})
    without += [
        f"feature-gates {name}"
        for name, value in sorted(config.feature_gates.items())
        if value != defaults[name] and name not in GATES_WITH_EFFECT
    ]
    if without:
        found.append(
            ("these settings have no effect in trouped", {"flags-without-effect": without})
        )
    found += _peer_warnings(config)
    return tuple(found)


def _peer_warnings(config: Config) -> list[tuple[str, dict[str, object]]]:
    """Return warnings about peer TLS settings that are ignored, and about --enable-faults."""
    found: list[tuple[str, dict[str, object]]] = []
    for url in config.listen_peer_urls:
        text = "scheme is HTTP while"
        shown: dict[str, object] = {"peer-url": str(url)}
        if url.scheme == "http" and (config.peer_cert_file or config.peer_key_file):
            ignored = "key and cert files are present; ignoring key and cert files"
            found.append((f"{text} {ignored}", shown))
        if url.scheme == "http" and config.peer_client_cert_auth:
            ignored = "--peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            found.append((f"{text} {ignored}", shown))
    if config.enable_faults:
        text = "--enable-faults lets troupectl inject faults; never use it in production"
        found.append((text, {}))
    return found
