"""Rejects the configurations that etcd rejects, with the same messages and in the same order.

`validate` runs at every start and looks only at the settings. `check_bootstrap` runs only for a
member that has no data yet. It checks that the member is listed in the initial cluster that it
bootstraps or joins.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from trouped.api.auth.token_factory import tokens_of
from trouped.net.go_syntax import SECOND, format_duration, parse_int, quote
from trouped.net.tls.cipher_suites import openssl_ciphers
from trouped.net.urls import (
    Url,
    check_bind_urls,
    check_host_urls,
    format_initial_cluster,
    parse_initial_cluster,
)
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.resolver import resolve_host
from trouped.supervisor.config.url_compare import difference

if TYPE_CHECKING:
    from trouped.supervisor.config.config import Config

_ENDPOINT: Final = (
    r"((?P<scheme>https?)://)?([\w.-]+|\[[\w:.%]+\]):(?P<port>[0-9]{1,5})/?|unixs?:/*[^/].*"
)
ELECTION_TIMEOUT_MS_MAX: Final = 50000
SAMPLING_RATE_MAX: Final = 1_000_000
GATEWAYS_MAX: Final = 64
EXIT_CODE_MAX: Final = 255
TLS_VERSIONS: Final = ("", "TLS1.2", "TLS1.3")
LOG_LEVELS: Final = ("", "debug", "info", "warn", "warning", "error", "dpanic", "panic", "fatal")
LOG_ROTATION: Final = {
    "filename": str,
    "maxsize": int,
    "maxage": int,
    "maxbackups": int,
    "localtime": bool,
    "compress": bool,
}
JWT_METHODS: Final = frozenset(
    {f"{family}{bits}" for family in ("ES", "HS", "PS", "RS") for bits in (256, 384, 512)}
    | {"EdDSA", "none"}
)


def validate(config: Config) -> None:
    """Raise ConfigError for the first problem that etcd would report."""
    _check_logging(config)
    _check_utf8("name", config.name)
    _check_utf8("advertise-client-urls", _join(config.advertise_client_urls))
    _check_urls(config)
    _check_cluster(config)
    _check_timing(config)
    if config.listen_client_urls and not config.advertise_client_urls:
        raise ConfigError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        )
    _check_features(config)
    _check_tls(config)
    _check_listeners(config)
    _check_peer_keys(config)
    _check_token(config.auth_token)
    _check_backup(config)
    _check_follow(config)
    if (keep := config.manage_space_keep_seconds) < 0:
        shown = format_duration(round(keep * SECOND))
        raise ConfigError(f"--manage-space-keep must be >=0 (set to {shown})")
    if config.gateways > GATEWAYS_MAX:
        raise ConfigError(f"--gateways must be <={GATEWAYS_MAX} (set to {config.gateways})")
    if (code := config.stopped_exit_code) > EXIT_CODE_MAX:
        raise ConfigError(f"--stopped-exit-code must be <={EXIT_CODE_MAX} (set to {code})")


def _check_follow(config: Config) -> None:
    """Check the flags of a live migration. No message repeats a value that may be a secret."""
    if any("@" in text or "?" in text for text in config.follow) or ":" in config.follow_user:
        raise ConfigError("give the source's password with --follow-password-file only")
    for text in config.follow:
        found = re.fullmatch(_ENDPOINT, text.strip(), re.IGNORECASE)
        if not found or not 0 < int(found["port"] or 1) < 1 << 16:
            raise ConfigError(f"--follow: invalid endpoint {text!r}: expected HOST:PORT or a URL")
        if (found["scheme"] or "").lower() == "http" and (
            config.follow_cacert or config.follow_cert
        ):
            raise ConfigError(f"--follow: {text} would not use the TLS flags; write https://")
    if config.follow and config.initial_root_password_file:
        raise ConfigError("--follow copies the source's users: remove --initial-root-password-file")
    if bool(config.follow_user) != bool(config.follow_password_file):
        raise ConfigError("--follow-user and --follow-password-file must be set together")
    if bool(config.follow_cert) != bool(config.follow_key):
        raise ConfigError("--follow-cert and --follow-key must be set together")
    if not config.follow and (config.follow_user or config.follow_cert or config.follow_cacert):
        raise ConfigError("the source's credentials are set, but --follow is not")


def _check_backup(config: Config) -> None:
    for flag, seconds, least in (
        ("backup-interval", config.backup_interval_seconds, 0.1),
        ("backup-snapshot-interval", config.backup_snapshot_interval_seconds, 1),
        ("backup-retention", config.backup_retention_seconds, 0),
    ):
        if seconds < least:
            bound, shown = (format_duration(round(one * SECOND)) for one in (least, seconds))
            raise ConfigError(f"--{flag} must be >={bound} (set to {shown})")
    if config.backup_url:
        from trouped.storage.archive.errors import ArchiveError
        from trouped.storage.archive.urls import check_url  # imported late: it is optional

        try:
            check_url(config.backup_url)
        except ArchiveError as error:
            raise ConfigError(f"--backup-url: {error}") from None


def _check_utf8(flag: str, text: str) -> None:
    """Raise ConfigError if a flag's value is not valid UTF-8.

    This check is for values that the MemberList RPC later returns to clients. They are sent as
    protobuf strings, which must be valid UTF-8.
    """
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ConfigError(f"--{flag} must be valid UTF-8 (set to {quote(text)})") from None


def _check_logging(config: Config) -> None:
    if config.logger == "capnslog":
        raise ConfigError("--logger=capnslog is removed in v3.5")
    if config.logger != "zap":
        raise ConfigError(f"unknown logger option {quote(config.logger)}")
    outputs = config.log_outputs
    if len(outputs) > 1 and "default" in outputs:
        raise ConfigError('multi logoutput for "default" is not supported yet')
    _check_audit_log(config)
    if config.enable_log_rotation:
        _check_log_rotation(config)
    if config.log_level.lower() not in LOG_LEVELS:
        raise ConfigError.plain(f"panic: unrecognized level: {quote(config.log_level)}\n", 2)
    if config.log_format not in ("", "json", "console"):
        raise ConfigError(
            f"unknown log format: {config.log_format}, supported values json, console"
        )
    if "systemd/journal" in outputs and len(outputs) > 1:
        shown = "[" + " ".join(map(quote, outputs)) + "]"
        raise ConfigError(
            f"running with systemd/journal but other '--log-outputs' values ({shown}) are "
            "configured with 'default'; override 'default' value with something else"
        )


def _check_audit_log(config: Config) -> None:
    path = config.audit_log
    if config.audit_log_prefix and not path:
        raise ConfigError("--audit-log-prefix needs --audit-log, the file to write")
    if path in ("default", "stderr") or (path and path in config.log_outputs):
        raise ConfigError(
            f"--audit-log={path} would mix the audit log with the member's log; "
            "name a file of its own, or stdout"
        )


def _check_log_rotation(config: Config) -> None:
    paths = [name for name in config.log_outputs if name not in ("default", "stderr", "stdout")]
    has_file = bool(paths) or config.audit_log not in ("", "stdout")
    if len(paths) > 1 or (not has_file and len(config.log_outputs) == 1):
        raise ConfigError(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
        )
    try:
        rotation = json.loads(config.log_rotation_config_json, parse_int=parse_int)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"improperly formatted log rotation config: {error}") from None
    if not isinstance(rotation, dict | None):
        raise ConfigError("invalid log rotation config: expected a JSON object")
    for name, value in (rotation or {}).items():
        wanted = LOG_ROTATION.get(name.lower())
        if wanted and value is not None and type(value) is not wanted:
            raise ConfigError(f"invalid log rotation config: {name} must be {wanted.__name__}")


def _check_urls(config: Config) -> None:
    try:
        check_bind_urls(config.listen_peer_urls)
        check_bind_urls(config.listen_client_urls)
        check_bind_urls(config.listen_client_http_urls)
        check_bind_urls(config.listen_metrics_urls)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    peers, clients = config.initial_advertise_peer_urls, config.advertise_client_urls
    try:
        check_host_urls(peers)
    except ValueError as error:
        shown = quote(_join(peers))
        raise ConfigError(
            f'--initial-advertise-peer-urls {shown} must be "host:port" ({error})'
        ) from None
    try:
        check_host_urls(clients)
    except ValueError as error:
        shown = quote(_join(clients))
        raise ConfigError(
            f'--advertise-client-urls {shown} must be in the format "host:port", '
            f'"unix:/path/to/socket" or "unixs:/path/to/socket" ({error})'
        ) from None


def _join(urls: Sequence[Url]) -> str:
    return ",".join(url.text for url in urls)


def _check_cluster(config: Config) -> None:
    if config.initial_cluster_state not in ("new", "existing"):
        raise ConfigError(f"unexpected clusterState {quote(config.initial_cluster_state)}")
    endpoints = config.discovery_endpoints
    methods = (config.initial_cluster_text, config.discovery_srv, endpoints)
    if sum(map(bool, methods)) > 1:
        raise ConfigError(
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"'
        )
    if bool(config.discovery_token) != bool(endpoints):
        raise ConfigError("both --discovery-token and --discovery-endpoints must be set")
    if any(not endpoint.strip() for endpoint in endpoints):
        raise ConfigError("--discovery-endpoints must not contain empty endpoints")
    if config.manage_members and config.unsafe_rejoin:
        raise ConfigError("--manage-members and --unsafe-rejoin exclude each other: set only one")


def _check_timing(config: Config) -> None:
    heartbeat, election = config.heartbeat_interval_ms, config.election_timeout_ms
    if heartbeat == 0:
        raise ConfigError("--heartbeat-interval must be >0 (set to 0ms)")
    if election == 0:
        raise ConfigError("--election-timeout must be >0 (set to 0ms)")
    if 5 * heartbeat > election:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as 5 times as "
            f"--heartbeat-interval[{heartbeat}ms]"
        )
    if election > ELECTION_TIMEOUT_MS_MAX:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, and should be set less than "
            f"{ELECTION_TIMEOUT_MS_MAX}ms"
        )


def _check_features(config: Config) -> None:
    mode = config.auto_compaction_mode
    if not mode:
        raise ConfigError("undefined auto-compaction-mode")
    if mode not in ("periodic", "revision"):
        raise ConfigError(f"unknown auto-compaction-mode {quote(mode)}")
    rate = config.distributed_tracing_sampling_rate
    if config.enable_distributed_tracing and not 0 <= rate <= SAMPLING_RATE_MAX:
        limit = "positive" if rate < 0 else f"less than {SAMPLING_RATE_MAX}"
        raise ConfigError(
            "distributed tracing configurition is not valid: "
            f"(tracing sampling rate must be {limit})"
        )
    interval = config.compact_hash_check_time_seconds
    if interval <= 0:
        shown = format_duration(round(interval * SECOND))
        raise ConfigError(f"--compact-hash-check-time must be >0 (set to {shown})")


def _check_tls(config: Config) -> None:
    low, high = config.tls_min_version, config.tls_max_version
    for version in (low, high):
        if version not in TLS_VERSIONS:
            raise ConfigError(
                f"unexpected TLS version {quote(version)} (must be one of: TLS1.2, TLS1.3)"
            )
    if high and TLS_VERSIONS.index(low) > TLS_VERSIONS.index(high):
        raise ConfigError(f"min version ({low}) is greater than max version ({high})")
    if low == "TLS1.3" and config.cipher_suites:
        raise ConfigError("cipher suites cannot be configured when only TLS1.3 is enabled")
    try:
        openssl_ciphers(config.cipher_suites)
    except ValueError as error:
        raise ConfigError.at_start(str(error)) from None


def _check_token(text: str) -> None:
    """Raise ConfigError if the value of --auth-token is invalid.

    A valid value is `simple` or `jwt`, followed by comma-separated name=value options. `jwt`
    requires the option `sign-method`.
    """
    kind, *options = text.split(",")
    pairs = dict(option.partition("=")[::2] for option in options)
    if (
        kind not in ("", "simple", "jwt")
        or any(option.count("=") != 1 for option in options)
        or len(pairs) != len(options)
        or (kind == "jwt" and pairs.get("sign-method") not in JWT_METHODS)
    ):
        raise ConfigError.at_start("auth: invalid auth options")
    try:
        tokens_of(text, 0)
    except ValueError as error:
        raise ConfigError.at_start(str(error)) from None


def _check_peer_keys(config: Config) -> None:
    if bool(config.peer_curve_secret_file) != bool(config.peer_curve_allow_dir):
        raise ConfigError(
            "both --peer-curve-secret-file and --peer-curve-allow-dir must be set, or none"
        )


def _check_listeners(config: Config) -> None:
    """Raise ConfigError if the listen URLs cannot be served.

    That is the case if a TLS URL has no certificate, or if an address appears in both
    --listen-client-urls and --listen-client-http-urls.
    """
    has_certificate = bool(config.cert_file or config.key_file or config.auto_tls)
    clients = config.listen_client_urls + config.listen_client_http_urls
    has_peer_certificate = bool(config.peer_cert_file or config.peer_key_file)
    for url in config.listen_peer_urls:
        if url.is_secure and not (has_peer_certificate or config.peer_auto_tls):
            raise ConfigError.at_start(
                f"cannot listen on TLS for {url.host}: KeyFile and CertFile are not presented"
            )
    for url in clients:
        if url.is_secure and not has_certificate:
            raise ConfigError.at_start(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url "
                f"{url} with HTTPS scheme"
            )
    taken = {url.address for url in config.listen_client_urls}
    for url in config.listen_client_http_urls:
        if url.address in taken:
            raise ConfigError.at_start(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the "
                f"same url {url}"
            )
    if any(url.is_secure for url in config.listen_metrics_urls) and not has_certificate:
        raise ConfigError.at_start(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
        )


def check_bootstrap(config: Config, resolve: Callable[[str], str] | None = None) -> None:
    """Check the initial cluster of a member that has no data yet, like etcd's VerifyBootstrap.

    `resolve` returns the address of a host name or "", and defaults to the system resolver. It is
    not called if the URLs are textually equal. Raises ConfigError.
    """
    _check_readable(config)
    _check_utf8("initial-cluster", config.initial_cluster_text)
    cluster = config.initial_cluster
    would_found = config.is_new_cluster and not config.manage_members
    if config.read_replica and (would_found or config.discovery_endpoints):
        raise ConfigError.at_start(
            "a read replica cannot found a cluster: list running members in --initial-cluster, "
            "and set --manage-members, or run `member add --learner` and set "
            "--initial-cluster-state=existing"
        )
    if config.discovery_endpoints:
        if not config.is_new_cluster:
            text = "discovery URL should not be set when joining existing initial cluster"
            raise ConfigError.at_start(text)
        return
    is_listed = config.name in cluster
    if not is_listed and not config.manage_members:  # which joins through the listed members
        raise ConfigError.at_start(
            f"couldn't find local name {quote(config.name)} in the initial cluster configuration"
        )
    if config.is_new_cluster and is_listed:
        _check_advertised(config, cluster, resolve or resolve_host)
    urls = [url for peer_urls in cluster.values() for url in peer_urls]
    if len(set(urls)) != len(urls):
        text = format_initial_cluster(dict(cluster))
        raise ConfigError.at_start(f"initial cluster {text} has duplicate url")
    if config.max_learners < 0:
        raise ConfigError.at_start("membership: too many learner members in cluster")


def _check_readable(config: Config) -> None:
    try:
        parse_initial_cluster(config.initial_cluster_text)
    except ValueError as error:
        reason = f"error setting up initial cluster: {error}"
        name = config.name
        if ("," in name or "=" in name) and "initial-cluster" not in config.explicit:
            reason += f" (it was derived from --name {quote(name)})"
        raise ConfigError.at_start(reason) from None


def _check_advertised(
    config: Config,
    cluster: Mapping[str, tuple[str, ...]],
    resolve: Callable[[str], str],
) -> None:
    """Require this member's advertised peer URLs to match its entry in --initial-cluster.

    The URLs match if they are equal as text or resolve to the same addresses.
    """
    named = sorted(cluster[config.name])
    advertised = sorted(url.text for url in config.initial_advertise_peer_urls)
    reason = difference(advertised, named, resolve)
    if not reason:
        return
    shown = ",".join(advertised)
    missing = [f"{config.name}={url}" for url in named if url not in advertised]
    if missing:
        raise ConfigError.at_start(
            f"--initial-cluster has {','.join(missing)} but missing from "
            f"--initial-advertise-peer-urls={shown} ({reason})"
        )
    missing = [url for url in advertised if url not in named]
    own = format_initial_cluster({config.name: advertised})
    raise ConfigError.at_start(
        f"--initial-advertise-peer-urls has {','.join(missing)} but missing from "
        f"--initial-cluster={own}"
    )
