"""The table of all flags: etcd's 113, its 15 ignored legacy flags, and trouped's own.

Each flag has a kind (how its value is parsed), a default, a unit, and a key in the configuration
file. The key is the flag's name unless stated otherwise; "" means that the file cannot set it. A
flag's environment variable is `ETCD_` plus its name in upper case, with underscores.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from trouped.base.records import frozen
from trouped.net.go_syntax import (
    parse_bool,
    parse_duration,
    parse_int,
    parse_uint,
    quote,
)
from trouped.net.urls import Url, parse_urls
from trouped.supervisor.config.feature_gates import parse_gates

Value = bool | int | str | tuple[str, ...] | tuple[Url, ...] | dict[str, bool]
"""The parsed value of a flag. Durations are integer nanoseconds here, but seconds in Config."""


class Kind(Enum):
    """The type of a flag, which determines how its value is parsed."""

    STRING = auto()
    CHOICE = auto()
    CHOICES = auto()  # separated by commas
    BOOL = auto()
    INT = auto()
    UINT = auto()
    UINT32 = auto()
    DURATION = auto()
    URLS = auto()  # sorted, without duplicates
    ORIGINS = auto()  # like URLS, or "*"; kept as strings
    STRINGS = auto()  # in the order given
    UNIQUE_STRINGS = auto()  # sorted, without duplicates
    GATES = auto()
    IGNORED = auto()


@frozen
class Flag:
    """The definition of one flag. `default` is the default value as it would be typed."""

    name: str
    kind: Kind
    default: str
    usage: str
    key: str | None = None
    unit: str = ""
    choices: tuple[str, ...] = ()
    accumulates: bool = False
    """Whether a list flag that is given again adds to its value, instead of replacing it."""

    @property
    def variable(self) -> str:
        """The name of the flag's environment variable."""
        return "ETCD_" + self.name.upper().replace("-", "_")

    @property
    def field(self) -> str:
        """The name of the flag's field in Config, including a unit suffix such as `_ms` if any."""
        unit = "seconds" if self.kind is Kind.DURATION else self.unit
        return self.name.replace("-", "_") + (f"_{unit}" if unit else "")

    @property
    def file_key(self) -> str:
        """The flag's key in the configuration file, or "" if the file cannot set it."""
        return self.name if self.key is None else self.key

    @property
    def takes_no_argument(self) -> bool:
        """Whether the flag never consumes the next argument; a value must then follow "="."""
        return self.kind in (Kind.BOOL, Kind.IGNORED)

    def default_value(self) -> Value:
        """Return the parsed default value."""
        if not self.default and self.kind in _EMPTY:
            return _EMPTY[self.kind]
        return _READERS[self.kind](self.default)

    def read(self, text: str, present: Value) -> Value:
        """Parse `text` and return the flag's new value; `present` is its current value.

        Raises ValueError if `text` is invalid. The error's message is the reason that etcd prints
        after "invalid value ...: ".
        """
        if self.kind is Kind.CHOICE and text not in self.choices:
            raise ValueError("invalid value")
        if self.kind is Kind.CHOICES:
            for choice in text.split(","):
                if choice not in self.choices:
                    raise ValueError(f"invalid value {quote(choice)}")
        if self.kind is Kind.URLS and not text:
            return present  # as in etcd, an empty list keeps the current value
        if self.kind is Kind.GATES:
            assert isinstance(present, dict)
            return {**present, **parse_gates(text)}
        if self.accumulates:
            assert isinstance(present, tuple)
            text = ",".join((*map(str, present), text))
        return _READERS[self.kind](text)


def _read_uint32(text: str) -> int:
    try:
        return parse_uint(text, 32)
    except ValueError as error:
        reason = "invalid syntax" if str(error) == "parse error" else str(error)
        raise ValueError(f"strconv.ParseUint: parsing {quote(text)}: {reason}") from None


def _read_origins(text: str) -> tuple[str, ...]:
    return ("*",) if text == "*" else tuple(url.text for url in parse_urls(text.split(",")))


_READERS: Final[dict[Kind, Callable[[str], Value]]] = {
    Kind.STRING: str,
    Kind.CHOICE: str,
    Kind.CHOICES: str,
    Kind.BOOL: parse_bool,
    Kind.INT: parse_int,
    Kind.UINT: parse_uint,
    Kind.UINT32: _read_uint32,
    Kind.DURATION: parse_duration,
    Kind.URLS: lambda text: parse_urls(text.split(",")),
    Kind.ORIGINS: _read_origins,
    Kind.STRINGS: lambda text: tuple(text.split(",")),
    Kind.UNIQUE_STRINGS: lambda text: tuple(sorted(set(text.split(",")))),
    Kind.GATES: parse_gates,
    Kind.IGNORED: str,
}
_EMPTY: Final[dict[Kind, Value]] = {
    Kind.URLS: (),
    Kind.STRINGS: (),
    Kind.UNIQUE_STRINGS: (),
}

_S, _B, _I, _U, _D = Kind.STRING, Kind.BOOL, Kind.INT, Kind.UINT, Kind.DURATION
_PEER_URL, _CLIENT_URL = "http://localhost:2380", "http://localhost:2379"
_ROTATION = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'
_CLIENT, _PEER = "client-transport-security.", "peer-transport-security."
_DISCOVERY = "discovery-config.client."

SECTIONS: Final[dict[str, tuple[Flag, ...]]] = {
    "Member": (
        Flag("name", _S, "default", "Human-readable name of this member."),
        Flag("data-dir", _S, "", "Data directory; ${name}.etcd when empty."),
        Flag("wal-dir", _S, "", "Dedicated directory for the Raft log (WAL)."),
        Flag("snapshot-count", _U, "10000", "Number of committed entries between snapshots."),
        Flag(
            "snapshot-catchup-entries",
            _U,
            "5000",
            "Raft log entries to keep after a snapshot, so that slow followers can catch up.",
        ),
        Flag("max-wals", _U, "5", "Maximum number of Raft log files to keep (0: unlimited)."),
        Flag("heartbeat-interval", _U, "100", "Time between heartbeats, in ms.", unit="ms"),
        Flag(
            "election-timeout",
            _U,
            "1000",
            "Time without a heartbeat before a follower starts an election, in ms.",
            unit="ms",
        ),
        Flag(
            "initial-election-tick-advance",
            _B,
            "true",
            "Shorten the first election timeout after startup.",
        ),
        Flag("listen-peer-urls", Kind.URLS, _PEER_URL, "URLs to listen on for peers."),
        Flag("listen-client-urls", Kind.URLS, _CLIENT_URL, "URLs to listen on for clients."),
        Flag(
            "listen-client-http-urls",
            Kind.URLS,
            "",
            "URLs to listen on for HTTP clients. If set, --listen-client-urls serves only gRPC.",
        ),
        Flag(
            "listen-metrics-urls",
            Kind.URLS,
            "",
            "Additional URLs that serve metrics and health checks but not the API.",
        ),
        Flag(
            "quota-backend-bytes",
            _I,
            "0",
            "Database size above which writes are rejected (0: 2 GiB; negative: no limit).",
        ),
        Flag("backend-bbolt-freelist-type", _S, "", "Accepted without effect."),
        Flag("backend-batch-interval", _D, "0s", "Accepted without effect."),
        Flag("backend-batch-limit", _I, "0", "Accepted without effect."),
        Flag("max-txn-ops", _U, "128", "Maximum number of operations in a transaction."),
        Flag("max-request-bytes", _U, "1572864", "Maximum size of a client request, in bytes."),
        Flag(
            "max-concurrent-streams",
            Kind.UINT32,
            "4294967295",
            "Maximum number of concurrent streams on one client connection.",
        ),
        Flag("grpc-keepalive-min-time", _D, "5s", "Minimum interval between a client's pings."),
        Flag(
            "grpc-keepalive-interval",
            _D,
            "2h0m0s",
            "Interval between keepalive pings to clients (0: disabled).",
        ),
        Flag(
            "grpc-keepalive-timeout",
            _D,
            "20s",
            "Time to wait for a ping response before closing the connection (0: no limit).",
        ),
        Flag(
            "socket-reuse-port",
            _B,
            "false",
            "Set SO_REUSEPORT on listening sockets.",
            "socket-options.reuse-port",
        ),
        Flag(
            "socket-reuse-address",
            _B,
            "false",
            "Set SO_REUSEADDR on listening sockets (trouped always sets it).",
            "socket-options.reuse-address",
        ),
        Flag("raft-read-timeout", _D, "5s", "Read timeout between peers, at least 5s.", ""),
        Flag("raft-write-timeout", _D, "5s", "Write timeout between peers, at least 5s.", ""),
        Flag("memory-mlock", _B, "false", "Lock memory to prevent swapping."),
        Flag("enable-grpc-gateway", _B, "true", "Serve the JSON gateway."),
        Flag(
            "feature-gates", Kind.GATES, "", "Features to enable or disable: Name=true,Name=false."
        ),
    ),
    "Clustering": (
        Flag(
            "initial-advertise-peer-urls",
            Kind.URLS,
            _PEER_URL,
            "URLs at which peers reach this member.",
        ),
        Flag(
            "advertise-client-urls",
            Kind.URLS,
            _CLIENT_URL,
            "URLs at which clients reach this member.",
        ),
        Flag("initial-cluster", _S, f"default={_PEER_URL}", "Initial members: name=url,name=url."),
        Flag(
            "initial-cluster-state",
            Kind.CHOICE,
            "new",
            "Bootstrap a cluster (new) or join one (existing). Ignored on restart.",
            choices=("existing", "new"),
        ),
        Flag(
            "initial-cluster-token",
            _S,
            "etcd-cluster",
            "Token that identifies this cluster. A member joins only a cluster with its token.",
        ),
        Flag(
            "strict-reconfig-check",
            _B,
            "true",
            "Reject membership changes that would cause a loss of quorum.",
        ),
        Flag(
            "pre-vote",
            _B,
            "true",
            "Use Raft's pre-vote phase, so that a rejoining member does not disrupt the leader.",
        ),
        Flag(
            "auto-compaction-mode",
            _S,
            "periodic",
            "How to interpret --auto-compaction-retention: periodic|revision.",
        ),
        Flag(
            "auto-compaction-retention",
            _S,
            "0",
            "History to keep: hours or a duration in periodic mode, else revisions (0: all).",
        ),
        Flag(
            "discovery-endpoints",
            Kind.UNIQUE_STRINGS,
            "",
            "Endpoints of the discovery service.",
            _DISCOVERY + "endpoints",
        ),
        Flag(
            "discovery-token",
            _S,
            "",
            "Discovery token of the cluster to bootstrap.",
            "discovery-config.token",
        ),
        Flag(
            "discovery-dial-timeout",
            _D,
            "2s",
            "Timeout for connecting to the discovery service.",
            _DISCOVERY + "dial-timeout",
        ),
        Flag(
            "discovery-request-timeout",
            _D,
            "5s",
            "Timeout for a request to the discovery service.",
            _DISCOVERY + "request-timeout",
        ),
        Flag(
            "discovery-keepalive-time",
            _D,
            "2s",
            "Interval between keepalive pings to the discovery service.",
            _DISCOVERY + "keepalive-time",
        ),
        Flag(
            "discovery-keepalive-timeout",
            _D,
            "6s",
            "Time to wait for a ping response from the discovery service.",
            _DISCOVERY + "keepalive-timeout",
        ),
        Flag(
            "discovery-insecure-transport",
            _B,
            "true",
            "Connect to the discovery service without TLS.",
            _DISCOVERY + "secure.insecure-transport",
        ),
        Flag(
            "discovery-insecure-skip-tls-verify",
            _B,
            "false",
            "Do not verify the discovery service's certificate.",
            _DISCOVERY + "secure.insecure-skip-tls-verify",
        ),
        Flag(
            "discovery-cert",
            _S,
            "",
            "Client certificate file for the discovery service.",
            _DISCOVERY + "secure.cert",
        ),
        Flag(
            "discovery-key",
            _S,
            "",
            "Client key file for the discovery service.",
            _DISCOVERY + "secure.key",
        ),
        Flag(
            "discovery-cacert",
            _S,
            "",
            "CA file for verifying the discovery service's certificate.",
            _DISCOVERY + "secure.cacert",
        ),
        Flag(
            "discovery-user",
            _S,
            "",
            "User name for the discovery service.",
            _DISCOVERY + "auth.username",
        ),
        Flag(
            "discovery-password",
            _S,
            "",
            "Password for the discovery service.",
            _DISCOVERY + "auth.password",
        ),
        Flag(
            "discovery-fallback",
            Kind.CHOICE,
            "exit",
            "What to do when discovery fails; only exit is still supported.",
            "",
            choices=("exit", "proxy"),
        ),
        Flag("discovery-srv", _S, "", "DNS domain whose SRV records list the initial members."),
        Flag("discovery-srv-name", _S, "", "Suffix of the service name in the SRV query."),
    ),
    "Security": (
        Flag("cert-file", _S, "", "Server certificate file.", _CLIENT + "cert-file"),
        Flag("key-file", _S, "", "Server key file.", _CLIENT + "key-file"),
        Flag(
            "client-cert-file",
            _S,
            "",
            "Certificate file to present when this member acts as a client.",
            _CLIENT + "client-cert-file",
        ),
        Flag(
            "client-key-file",
            _S,
            "",
            "Key file for --client-cert-file.",
            _CLIENT + "client-key-file",
        ),
        Flag(
            "client-cert-auth",
            _B,
            "false",
            "Require clients to present a trusted certificate (mTLS).",
            _CLIENT + "client-cert-auth",
        ),
        Flag("client-crl-file", _S, "", "Revocation list for client certificates.", ""),
        Flag(
            "client-cert-allowed-hostname",
            Kind.STRINGS,
            "",
            "Host names allowed in client certificates.",
            _CLIENT + "allowed-hostname",
        ),
        Flag(
            "trusted-ca-file",
            _S,
            "",
            "CA file for verifying client certificates.",
            _CLIENT + "trusted-ca-file",
        ),
        Flag(
            "auto-tls",
            _B,
            "false",
            "Serve clients over TLS with a generated, self-signed certificate.",
            _CLIENT + "auto-tls",
        ),
        Flag(
            "peer-cert-file", _S, "", "Certificate file for peer connections.", _PEER + "cert-file"
        ),
        Flag("peer-key-file", _S, "", "Key file for peer connections.", _PEER + "key-file"),
        Flag(
            "peer-client-cert-file",
            _S,
            "",
            "Certificate file to present when connecting to a peer.",
            _PEER + "client-cert-file",
        ),
        Flag(
            "peer-client-key-file",
            _S,
            "",
            "Key file for --peer-client-cert-file.",
            _PEER + "client-key-file",
        ),
        Flag(
            "peer-client-cert-auth",
            _B,
            "false",
            "Require peers to present a trusted certificate (mTLS).",
            _PEER + "client-cert-auth",
        ),
        Flag(
            "peer-trusted-ca-file",
            _S,
            "",
            "CA file for verifying peer certificates.",
            _PEER + "trusted-ca-file",
        ),
        Flag(
            "peer-auto-tls",
            _B,
            "false",
            "Use TLS between peers with a generated, self-signed certificate.",
            _PEER + "auto-tls",
        ),
        Flag("peer-crl-file", _S, "", "Revocation list for peer certificates.", ""),
        Flag(
            "peer-cert-allowed-cn",
            Kind.STRINGS,
            "",
            "Common Names allowed in peer certificates.",
            _PEER + "allowed-cn",
        ),
        Flag(
            "peer-cert-allowed-hostname",
            Kind.STRINGS,
            "",
            "Host names allowed in peer certificates.",
            _PEER + "allowed-hostname",
        ),
        Flag(
            "peer-skip-client-san-verification",
            _B,
            "false",
            "Do not verify the SAN field in the certificate of a connecting peer.",
            _PEER + "skip-client-san-verification",
        ),
        Flag(
            "self-signed-cert-validity",
            _U,
            "1",
            "Validity of generated self-signed certificates, in years.",
            unit="years",
        ),
        Flag("cipher-suites", Kind.STRINGS, "", "Allowed TLS 1.2 cipher suites, named as in Go."),
        Flag("tls-min-version", _S, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
        Flag("tls-max-version", _S, "", "Maximum TLS version (empty: the newest supported)."),
        Flag("cors", Kind.ORIGINS, "*", "Origins allowed to make CORS requests (* : all)."),
        Flag(
            "host-whitelist",
            Kind.UNIQUE_STRINGS,
            "*",
            "Host names accepted in HTTP requests without TLS (* : all).",
        ),
    ),
    "Auth": (
        Flag("auth-token", _S, "simple", "Token type: simple, or jwt with its options."),
        Flag("bcrypt-cost", _U, "10", "bcrypt cost factor for hashing passwords."),
        Flag(
            "auth-token-ttl", _U, "300", "Lifetime of a simple token, in seconds.", unit="seconds"
        ),
    ),
    "Profiling and monitoring": (
        Flag(
            "enable-pprof",
            _B,
            "false",
            "Serve Go profiles; /debug/pprof/ lists trouped's alternatives.",
        ),
        Flag(
            "metrics",
            _S,
            "basic",
            "Level of detail: basic, or extensive (adds latency histograms per gRPC method).",
        ),
        Flag("enable-distributed-tracing", _B, "false", "Export traces with OpenTelemetry."),
        Flag(
            "distributed-tracing-address", _S, "localhost:4317", "Address of the trace collector."
        ),
        Flag("distributed-tracing-service-name", _S, "etcd", "Service name of the traces."),
        Flag("distributed-tracing-instance-id", _S, "", "Instance ID of the traces."),
        Flag(
            "distributed-tracing-sampling-rate", _I, "0", "Number of spans to sample per million."
        ),
    ),
    "Logging": (
        Flag("logger", _S, "zap", "Logger type; only zap is supported."),
        Flag(
            "log-outputs",
            Kind.UNIQUE_STRINGS,
            "default",
            "Log destinations: default, stderr, stdout, systemd/journal or file paths.",
        ),
        Flag("log-level", _S, "info", "Log level: debug, info, warn, error, panic or fatal."),
        Flag("log-format", _S, "json", "Log format: json or console."),
        Flag(
            "enable-log-rotation",
            _B,
            "false",
            "Rotate the one file in --log-outputs, and the file of --audit-log.",
        ),
        Flag("log-rotation-config-json", _S, _ROTATION, "Log rotation settings, as JSON."),
        Flag(
            "warning-unary-request-duration",
            _D,
            "300ms",
            "Log a warning for unary requests that take longer than this.",
        ),
        Flag(
            "warning-apply-duration",
            _D,
            "100ms",
            "Log a warning if applying a request takes longer than this.",
        ),
    ),
    "Maintenance": (
        Flag("corrupt-check-time", _D, "0s", "Interval between corruption checks (0: disabled)."),
        Flag(
            "compact-hash-check-time",
            _D,
            "1m0s",
            "Interval between comparisons of the members' compaction hashes.",
        ),
        Flag(
            "compaction-batch-limit",
            _I,
            "0",
            "Maximum revisions deleted per compaction batch (0: 1000).",
        ),
        Flag("compaction-sleep-interval", _D, "0s", "Pause between compaction batches (0: 10ms)."),
        Flag(
            "watch-progress-notify-interval",
            _D,
            "0s",
            "Interval between watch progress notifications (0: 10m).",
        ),
        Flag("downgrade-check-time", _D, "5s", "Interval between downgrade status checks."),
        Flag(
            "bootstrap-defrag-threshold-megabytes",
            _U,
            "0",
            "Defragment at startup if that frees at least this many megabytes (0: never).",
        ),
        Flag("max-learners", _I, "1", "Maximum number of learners in the cluster."),
    ),
    "Unsafe": (
        Flag(
            "force-new-cluster",
            _B,
            "false",
            "Start a new single-member cluster from this member's data, if the quorum is lost.",
        ),
        Flag("unsafe-no-fsync", _B, "false", "Disable fsync, which loses data on power failure."),
    ),
    "Troupe": (
        Flag(
            "run-dir",
            _S,
            "",
            "Directory for sockets and shared memory (empty: chosen automatically).",
        ),
        Flag(
            "gateways",
            _U,
            "0",
            "Number of gateway actors, the processes that serve clients (0: up to 8, depending "
            "on cores and memory, plus a standby if there is only one).",
        ),
        Flag(
            "stopped-exit-code",
            _U,
            "0",
            "Exit code after SIGTERM or SIGINT. Set it to non-zero if your service manager "
            "restarts only failed processes.",
        ),
        Flag("stuck-detection", _B, "true", "Restart actors that have stopped making progress."),
        Flag(
            "manage-space",
            _B,
            "false",
            "Compact history as the database nears its quota, return free pages to the disk, and "
            "clear this member's NOSPACE alarm once there is room.",
        ),
        Flag(
            "manage-space-keep",
            _D,
            "5m",
            "History that --manage-space never compacts, even if writes are then refused.",
        ),
        Flag(
            "backup-url",
            _S,
            "",
            "Back up continuously to file:///PATH or s3://BUCKET/PREFIX. Set it on every member.",
        ),
        Flag("backup-interval", _D, "2s", "Time between uploads of new revisions."),
        Flag("backup-snapshot-interval", _D, "1h", "Time between full snapshots of the backup."),
        Flag("backup-retention", _D, "72h", "How far back the backup reaches; 0 keeps everything."),
        Flag(
            "follow",
            Kind.UNIQUE_STRINGS,
            "",
            "Follow the cluster at these endpoints until promoted. Set it on every member.",
        ),
        Flag("follow-cacert", _S, "", "CA file that verifies the source's certificates."),
        Flag("follow-cert", _S, "", "Client certificate for the source."),
        Flag("follow-key", _S, "", "Key of --follow-cert."),
        Flag("follow-user", _S, "", "A user of the source that has the root role."),
        Flag("follow-password-file", _S, "", "File with the password of --follow-user."),
        Flag(
            "manage-members",
            _B,
            "false",
            "Without data, join the running cluster, replacing the member that has this name. "
            "Admit members that do the same.",
        ),
        Flag("unsafe-rejoin", _B, "false", "Let a member that has lost its data vote again."),
        Flag(
            "experimental-direct-peer-links",
            _B,
            "true",
            "Connect the members' raft node actors directly, bypassing the transport actor.",
        ),
        Flag("enable-v2", _B, "false", "Also serve the v2 API."),
        Flag(
            "unsafe-v2-without-users",
            _B,
            "false",
            "Serve the v2 API, which has no access control, even while authentication is enabled.",
        ),
        Flag(
            "unsafe-debug-on-metrics-urls",
            _B,
            "false",
            "Serve /debug/* on --listen-metrics-urls to unauthenticated clients, even when "
            "authentication or client certificates are required. Exposes the command line "
            "(without secrets), member addresses, lease IDs, message metadata and crash reports "
            "to every client of those URLs; never keys or values.",
        ),
        Flag(
            "audit-log",
            _S,
            "",
            "File, or stdout, that gets a JSON line for each write, login and denied request.",
        ),
        Flag(
            "audit-log-prefix",
            Kind.STRINGS,
            "",
            "Audit only keys with one of these prefixes; requests without keys are always logged.",
            accumulates=True,  # dropping a prefix would lose audit records unnoticed
        ),
        Flag("enable-faults", _B, "false", "Allow troupectl to inject faults; for testing only."),
        Flag(
            "peer-curve-secret-file",
            _S,
            "",
            "This member's secret CURVE key, for encrypting peer traffic.",
        ),
        Flag(
            "peer-curve-allow-dir",
            _S,
            "",
            "Directory with every member's public CURVE key, as NAME.pub.",
        ),
        Flag(
            "unsafe-peer-plaintext",
            _B,
            "false",
            "Allow plaintext with peers that do not support TLS; for rolling back to 0.1.",
        ),
    ),
    "Deprecated": (
        Flag("max-snapshots", _U, "5", "Accepted without effect."),
        Flag(
            "v2-deprecation",
            Kind.CHOICES,
            "",
            "Accepted without effect.",
            choices=("write-only", "write-only-skip-check", "write-only-drop-data", "gone"),
        ),
    ),
    "Program": (
        Flag("config-file", _S, "", "Configuration file; other flags are then ignored.", ""),
        Flag("version", _B, "false", "Print the version and exit.", ""),
    ),
}

IGNORED: Final = tuple(
    Flag(name, Kind.IGNORED, "", "", "")
    for name in (
        "cluster-active-size",
        "cluster-remove-delay",
        "cluster-sync-interval",
        "config",
        "force",
        "max-result-buffer",
        "max-retry-attempts",
        "peer-heartbeat-interval",
        "peer-election-timeout",
        "retry-interval",
        "snapshot",
        "v",
        "vv",
        "test.coverprofile",
        "test.outputdir",
    )
)

FLAGS: Final[dict[str, Flag]] = {
    flag.name: flag for flags in (*SECTIONS.values(), IGNORED) for flag in flags
}
SETTINGS: Final = tuple(
    flag
    for section, flags in SECTIONS.items()
    if section not in ("Deprecated", "Program")
    for flag in flags
)
"""The flags that have a field in Config."""

DEPRECATED: Final = {
    "max-snapshots": "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    "v2-deprecation": (
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. "
        "The default value is enforced, ignoring user input."
    ),
}
"""Deprecated flags, which have no effect, with the warning that etcd logs when one is set."""

WITHOUT_EFFECT: Final = {
    "backend-batch-interval",
    "backend-batch-limit",
    "backend-bbolt-freelist-type",
    "discovery-fallback",
    "downgrade-check-time",
    "enable-pprof",
    "memory-mlock",
    "raft-read-timeout",
    "raft-write-timeout",
    "unsafe-no-fsync",
}
"""Flags that are validated but have no effect.

trouped either lacks the feature that such a flag controls, or implements it differently.
"""
