"""The options of `trouped grpc-proxy start`: all that etcd has, with its defaults."""

from __future__ import annotations

from typing import Final

from trouped.net.go_syntax import HOUR, SECOND
from trouped.proxy.options import Option

OPTIONS: Final = (
    Option("endpoints", "strings", ("127.0.0.1:2379",), "members to stand before"),
    Option("endpoints-auto-sync-interval", "duration", 0, "how often to refresh them; 0 is never"),
    Option("listen-addr", "string", "127.0.0.1:23790", "where clients connect"),
    Option("advertise-client-url", "string", "127.0.0.1:23790", "told to who asks for members"),
    Option("namespace", "string", "", "prefix of all keys that clients see"),
    Option("metrics-addr", "string", "", "another URL to serve the pages at"),
    Option("discovery-srv", "string", "", "domain whose SRV records name the members"),
    Option("discovery-srv-name", "string", "", "suffix of the service that is looked for there"),
    Option("insecure-discovery", "bool", False, "take members from DNS that speak no TLS"),
    # TLS to the members.
    Option("cacert", "string", "", "authority that members' certificates are verified by"),
    Option("cert", "string", "", "certificate to show to members; it may have no common name"),
    Option("key", "string", "", "its key"),
    Option("insecure-skip-tls-verify", "bool", False, "verify no member's certificate; for tests"),
    # TLS from clients.
    Option("cert-file", "string", "", "certificate to show to clients"),
    Option("key-file", "string", "", "its key"),
    Option("trusted-ca-file", "string", "", "authority that clients need a certificate of"),
    Option("client-crl-file", "string", "", "clients' certificates that were revoked"),
    Option("listen-cipher-suites", "strings", (), "cipher suites for clients"),
    Option("tls-min-version", "string", "TLS1.2", "least version for clients: TLS1.2 or TLS1.3"),
    Option("tls-max-version", "string", "", "highest version for clients: TLS1.2 or TLS1.3"),
    # Limits and keep-alives.
    Option("max-send-bytes", "int", 1_572_864, "biggest request that is handed on"),
    Option("max-recv-bytes", "int", 2_147_483_647, "biggest response that is taken"),
    Option("max-concurrent-streams", "uint32", 4_294_967_295, "calls a client may have open"),
    Option("dial-keepalive-time", "duration", 0, "ping members after so much silence; 0 is never"),
    Option("dial-keepalive-timeout", "duration", 20 * SECOND, "how long they have to answer"),
    Option("grpc-keepalive-min-time", "duration", 5 * SECOND, "clients may ping so often"),
    Option("grpc-keepalive-interval", "duration", 2 * HOUR, "ping clients after so much silence"),
    Option("grpc-keepalive-timeout", "duration", 20 * SECOND, "how long they have to answer"),
    Option("debug", "bool", False, "log more"),
    # Without effect here.
    Option("data-dir", "string", "default.proxy", "not used"),
    Option("enable-pprof", "bool", False, "not used"),
    Option("permit-without-stream", "bool", False, "not used: pings don't wait for calls"),
    Option("self-signed-cert-validity", "uint", 1, "not used"),
    # Refused.
    Option("auto-tls", "bool", False, "not built yet"),
    Option("experimental-enable-grpc-logging", "bool", False, "not built yet"),
    Option("experimental-leasing-prefix", "string", "", "not built yet"),
    Option("experimental-serializable-ordering", "bool", False, "not built yet"),
    Option("resolver-prefix", "string", "", "not built yet"),
    Option("resolver-ttl", "int", 0, "not built yet"),
)
NOT_BUILT: Final = tuple(option.name for option in OPTIONS if option.usage == "not built yet")
