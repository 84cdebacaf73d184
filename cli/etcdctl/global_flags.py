"""etcdctl's global flags, which set the endpoints, TLS, credentials, timeouts and output format."""

from __future__ import annotations

from typing import Final

from trouped.cli.pflag import Option
from trouped.net.go_syntax import SECOND

GLOBAL_FLAGS: Final = (
    Option("endpoints", "strings", ("127.0.0.1:2379",), "members to try: HOST:PORT or URLs"),
    Option("write-out", "string", "simple", "output format: simple, json or fields"),
    Option("hex", "bool", False, "print keys and values in hexadecimal"),
    Option("user", "string", "", "NAME or NAME:PASSWORD; prompts for a missing password"),
    Option("password", "string", "", "the password; --user is then only the name"),
    Option("auth-jwt-token", "string", "", "a token to use instead of --user"),
    Option("cacert", "string", "", "CA certificates that verify the members"),
    Option("cert", "string", "", "client certificate"),
    Option("key", "string", "", "private key of the client certificate"),
    Option("insecure-transport", "bool", True, "=false: use TLS for endpoints without a scheme"),
    Option("insecure-skip-tls-verify", "bool", False, "do not verify the members' certificates"),
    Option("dial-timeout", "duration", 0, "time limit to connect (default: --command-timeout)"),
    Option(
        "command-timeout",
        "duration",
        5 * SECOND,
        "time limit of a request; none for watch, and for snapshot save only if given",
    ),
    Option("keepalive-time", "duration", 10 * SECOND, "silence before a ping, at least 10s"),
    Option("keepalive-timeout", "duration", 6 * SECOND, "time limit for the answer to a ping"),
    Option("max-request-bytes", "int", 0, "largest request to send (default 2 MiB)"),
    Option("max-recv-bytes", "int", 0, "largest response to accept (default 2 GiB)"),
    Option("discovery-srv", "string", "", "domain whose SRV records list the endpoints"),
    Option("discovery-srv-name", "string", "", "suffix of the SRV service name"),
    Option("insecure-discovery", "bool", True, "=false: use only TLS endpoints of that domain"),
    Option("debug", "bool", False, "no effect"),
)
