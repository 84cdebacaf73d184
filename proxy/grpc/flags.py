"""The flags of `trouped grpc-proxy start`: all of etcd's, with etcd's defaults."""

from __future__ import annotations

from typing import Final

from trouped.net.go_syntax import HOUR, SECOND
from trouped.proxy.options import Option

OPTIONS: Final = (
    Option(
        "endpoints",
        "strings",
        ("127.0.0.1:2379",),
        "comma-separated client endpoints of the members",
    ),
    Option(
        "endpoints-auto-sync-interval",
        "duration",
        0,
        "interval for refreshing the endpoints from the member list; 0 disables it",
    ),
    Option("listen-addr", "string", "127.0.0.1:23790", "address to listen on for clients"),
    Option(
        "advertise-client-url",
        "string",
        "127.0.0.1:23790",
        "client URL that the proxy returns for MemberList",
    ),
    Option("namespace", "string", "", "prefix added to the keys of all requests"),
    Option("metrics-addr", "string", "", "additional URL on which to serve /metrics and /health"),
    Option("discovery-srv", "string", "", "domain whose SRV records name the members"),
    Option("discovery-srv-name", "string", "", "suffix of the SRV service name to query"),
    Option("insecure-discovery", "bool", False, "accept SRV records of members without TLS"),
    # TLS to the members.
    Option("cacert", "string", "", "CA file for verifying the members' certificates"),
    Option("cert", "string", "", "client certificate for members; must not have a Common Name"),
    Option("key", "string", "", "private key for --cert"),
    Option(
        "insecure-skip-tls-verify",
        "bool",
        False,
        "do not verify the members' certificates (for testing only)",
    ),
    # TLS from clients.
    Option("cert-file", "string", "", "server certificate presented to clients"),
    Option("key-file", "string", "", "private key for --cert-file"),
    Option("trusted-ca-file", "string", "", "CA file for verifying client certificates (mTLS)"),
    Option("client-crl-file", "string", "", "revocation list (CRL) for client certificates"),
    Option("listen-cipher-suites", "strings", (), "cipher suites for clients"),
    Option(
        "tls-min-version", "string", "TLS1.2", "minimum TLS version for clients: TLS1.2 or TLS1.3"
    ),
    Option("tls-max-version", "string", "", "maximum TLS version for clients: TLS1.2 or TLS1.3"),
    # Limits and keep-alives.
    Option("max-send-bytes", "int", 1_572_864, "maximum size of a request forwarded to a member"),
    Option("max-recv-bytes", "int", 2_147_483_647, "maximum size of a response from a member"),
    Option(
        "max-concurrent-streams",
        "uint32",
        4_294_967_295,
        "maximum concurrent streams per client connection",
    ),
    Option(
        "dial-keepalive-time", "duration", 0, "idle time before pinging a member; 0 disables pings"
    ),
    Option("dial-keepalive-timeout", "duration", 20 * SECOND, "timeout of a ping to a member"),
    Option(
        "grpc-keepalive-min-time",
        "duration",
        5 * SECOND,
        "minimum interval between a client's pings",
    ),
    Option("grpc-keepalive-interval", "duration", 2 * HOUR, "idle time before pinging a client"),
    Option("grpc-keepalive-timeout", "duration", 20 * SECOND, "timeout of a ping to a client"),
    Option("debug", "bool", False, "enable debug logging"),
    # Accepted but ignored.
    Option("data-dir", "string", "default.proxy", "not used"),
    Option("enable-pprof", "bool", False, "not used"),
    Option(
        "permit-without-stream", "bool", False, "not used: pings are sent even without open calls"
    ),
    Option("self-signed-cert-validity", "uint", 1, "not used"),
    # Not implemented: setting one is an error.
    Option("auto-tls", "bool", False, "not built yet"),
    Option("experimental-enable-grpc-logging", "bool", False, "not built yet"),
    Option("experimental-leasing-prefix", "string", "", "not built yet"),
    Option("experimental-serializable-ordering", "bool", False, "not built yet"),
    Option("resolver-prefix", "string", "", "not built yet"),
    Option("resolver-ttl", "int", 0, "not built yet"),
)
NOT_BUILT: Final = tuple(option.name for option in OPTIONS if option.usage == "not built yet")
