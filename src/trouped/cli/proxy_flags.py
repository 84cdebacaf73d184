"""The flags of `trouped gateway start` and `trouped grpc-proxy start`, with etcd's defaults."""

from typing import Final

from trouped.net.go_syntax import HOUR, MINUTE, SECOND
from trouped.supervisor.config.pflag import Option

NOT_BUILT: Final = "not built yet"
GATEWAY: Final = (
    Option("listen-addr", "string", "127.0.0.1:23790", "listen address"),
    Option("discovery-srv", "string", "", "DNS domain used to bootstrap initial cluster"),
    Option("discovery-srv-name", "string", "", "service name to query when using DNS discovery"),
    Option("insecure-discovery", "bool", False, "accept insecure SRV records"),
    Option("trusted-ca-file", "string", "", "refused, because the gateway passes TLS through"),
    Option("endpoints", "strings", ("127.0.0.1:2379",), "comma separated etcd cluster endpoints"),
    Option("retry-delay", "duration", MINUTE, "duration of delay before retrying failed endpoints"),
)
GRPC_PROXY: Final = (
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
    Option("auto-tls", "bool", False, NOT_BUILT),
    Option("experimental-enable-grpc-logging", "bool", False, NOT_BUILT),
    Option("experimental-leasing-prefix", "string", "", NOT_BUILT),
    Option("experimental-serializable-ordering", "bool", False, NOT_BUILT),
    Option("resolver-prefix", "string", "", NOT_BUILT),
    Option("resolver-ttl", "int", 0, NOT_BUILT),
)
