"""`trouped grpc-proxy start`: serves many clients over one connection to a member.

Most calls are forwarded unchanged (forwarding.py). Watches and lease keepalives are coalesced
(watches.py, keepalive.py). The proxy stores nothing: if it exits, its clients reconnect to another
proxy or to a member.
"""

import asyncio
import os
import re
import socket
import ssl
import warnings
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import uvloop

from trouped.base.start_error import StartError
from trouped.daemon.limits import raise_descriptor_limit
from trouped.daemon.log_sink import LogSink
from trouped.daemon.sd_notify import READY, notify_init_daemon
from trouped.etcdpb.rpc_pb2 import Member, MemberListResponse
from trouped.net.client.config import ClientConfig, Endpoint
from trouped.net.client.upstream import Upstream
from trouped.net.go_syntax import SECOND, quote
from trouped.net.grpc.connection import Call, Method
from trouped.net.grpc.router import Handler, method_of
from trouped.net.grpc.rpcs import RPCS
from trouped.net.http.http2 import NEVER, Limits
from trouped.net.listen import bind_urls
from trouped.net.memory.account import METRICS_BYTES, Account
from trouped.net.server import ClientProtocol, ClientServer
from trouped.net.tls.certificates import (
    VERSIONS,
    CertificateError,
    Certificates,
    TlsSettings,
    make_client_context,
    make_context,
    read_certificates,
)
from trouped.net.tls.protocol import Handshakes, TlsProtocol
from trouped.net.urls import Url, parse_url, split_host_port
from trouped.policy.memory import proxy_capacity
from trouped.proxy.endpoints import addresses_of, discover
from trouped.proxy.errors import contain_exceptions
from trouped.proxy.grpc.forwarding import Forwarder, credentials
from trouped.proxy.grpc.http import HttpEndpoints
from trouped.proxy.grpc.keepalive import Renewals
from trouped.proxy.grpc.namespace import Namespace, refuse_snapshot
from trouped.proxy.grpc.watches import Watches
from trouped.transport.local.cgroup import usable_memory_bytes

REQUEST_BYTES_MAX: Final = 4 * 1024 * 1024
"""The largest request accepted from a client; grpc-go's default."""


def start(values: dict[str, Any]) -> int:
    """Serve until the process is ended; return the exit code. Raises StartError."""
    sink = LogSink(
        level="debug" if values["debug"] else "info", log_format="json", outputs=("stderr",)
    )
    listening = tls_settings(values)
    try:
        found = discover(
            sink,
            values["discovery-srv"],
            values["discovery-srv-name"],
            insecure=values["insecure-discovery"],
        )
        endpoints = [url for url, _ in found] or values["endpoints"]
        if not endpoints:
            raise StartError("etcdclient: no available endpoints")
        proxy = GrpcProxy(values, endpoints, sink)
        if listening is not None:
            make_context(listening)
    except CertificateError as error:
        raise StartError(str(error)) from None
    raise_descriptor_limit()
    uvloop.run(proxy.serve(listening))
    return 0


def tls_settings(values: dict[str, Any]) -> TlsSettings | None:
    """Return the TLS settings of the client listener, or None for plaintext. Raises StartError."""
    versions = [values["tls-min-version"], values["tls-max-version"]]
    for name, version in zip(("tls-min-version", "tls-max-version"), versions, strict=True):
        if version and version not in VERSIONS:
            text = f'unexpected TLS version "{version}" (must be one of: TLS1.2, TLS1.3)'
            raise StartError(f"{name} is invalid: {text}")
    if versions[1] and versions[0] > versions[1]:
        raise StartError(f"min version ({versions[0]}) is greater than max version ({versions[1]})")
    suites = values["listen-cipher-suites"]
    if versions[0] == "TLS1.3" and suites:
        raise StartError("cipher suites cannot be configured when only TLS1.3 is enabled")
    if values["client-crl-file"] and not values["trusted-ca-file"]:
        raise StartError("--client-crl-file has no effect without --trusted-ca-file: set that")
    if not any(values[name] for name in ("cert-file", "key-file", "trusted-ca-file")):
        return None
    return TlsSettings(
        cert_file=values["cert-file"],
        key_file=values["key-file"],
        trusted_ca_file=values["trusted-ca-file"],
        client_crl_file=values["client-crl-file"],
        cipher_suites=suites,
        tls_min_version=versions[0],
        tls_max_version=versions[1],
    )


def member_tls(values: dict[str, Any], protocol: str) -> ssl.SSLContext:
    """Return the TLS context for connections to members. Raises CertificateError."""
    cert = values["cert"]
    context = make_client_context(
        protocol,
        authority=values["cacert"],
        cert=cert,
        key=values["key"],
        trusting=values["insecure-skip-tls-verify"],
    )
    if cert and (name := common_name_in(cert)):
        # A member would authenticate every client of the proxy as the user with that name.
        raise CertificateError(f"cert has non empty Common Name ({name}): {cert}")
    return context


def common_name_in(path: str) -> str:
    """Return the common name in a certificate's file, "" without one. Raises CertificateError."""
    from cryptography import x509

    try:
        # `cryptography` warns of oddities that OpenSSL and Go accept, such as the country "USA".
        with warnings.catch_warnings(action="ignore"):
            subject = x509.load_der_x509_certificate(read_certificates(path)[0]).subject
    except (ValueError, x509.InvalidVersion) as error:
        raise CertificateError(f"no certificate can be read from {path}: {error}") from None
    found = subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(found[-1].value) if found else ""


class GrpcProxy:
    """The gRPC proxy: wires the member connection, the gRPC methods and the HTTP endpoints."""

    def __init__(self, values: dict[str, Any], endpoints: Sequence[str], sink: LogSink) -> None:
        self._values = values
        self._sink = sink
        self._capacity = proxy_capacity(usable_memory_bytes())
        uses_tls = any(
            values[name] for name in ("cacert", "cert", "key", "insecure-skip-tls-verify")
        )
        members = tuple(Endpoint.parse(endpoint, is_secure=uses_tls) for endpoint in endpoints)
        secure = any(member.is_secure for member in members)
        if values["cacert"] and not secure:
            raise StartError("--cacert has no effect: write https:// in --endpoints")
        if values["cert"] and not secure:
            self._log("warn", "--cert has no effect, because --endpoints are not https")
        config = ClientConfig(
            members,
            in_server=True,
            tls=self._reloading_tls("h2") if secure else None,
            keepalive_seconds=values["dial-keepalive-time"] / SECOND,
            keepalive_timeout_seconds=values["dial-keepalive-timeout"] / SECOND,
            response_bytes_max=min(values["max-recv-bytes"], self._capacity // 2),
        )
        self._upstream = Upstream(config, self._log)
        namespace = Namespace(values["namespace"].encode()) if values["namespace"] else None
        self._watches = Watches(self._upstream, namespace, values["max-send-bytes"])
        self._router = self._build_router(namespace)
        http_tls = self._reloading_tls("http/1.1") if secure else lambda: None
        self._http_endpoints = HttpEndpoints(self._upstream, self._watches, http_tls)

    def _build_router(self, namespace: Namespace | None) -> dict[bytes, Method]:
        """Return etcd's RPCs by path. Those that the proxy does not serve itself are forwarded."""
        own: dict[str, Handler] = {
            "Watch/Watch": self._watches.open,
            "Lease/LeaseKeepAlive": Renewals(self._upstream).open,
        }
        if self._values["advertise-client-url"]:
            own["Cluster/MemberList"] = self._list_itself
        if namespace is not None:
            own["Maintenance/Snapshot"] = refuse_snapshot
        forwarder = Forwarder(self._upstream, self._values["max-send-bytes"], namespace)
        return {
            rpc.path: method_of(rpc, own.get(rpc.name) or forwarder.handler(rpc))
            for rpc in RPCS.values()
            if rpc.is_etcd
        }

    def _log(self, level: str, msg: str, **fields: object) -> None:
        self._sink.log(level, msg, caller="grpc-proxy", **fields)

    def _log_reload(self, msg: str, error: str) -> None:
        self._log("warn" if error else "info", msg, error=error)

    def _reloading_tls(self, protocol: str) -> Callable[[], ssl.SSLContext | None]:
        """Return a function that gives the current TLS context for connections to members.

        The function reloads the certificate files if they have changed. This method raises
        CertificateError if the files can't be used now.
        """
        values = self._values
        member_tls(values, protocol)
        files = TlsSettings(values["cert"], values["key"], values["cacert"])
        certificates = Certificates(files, self._log_reload, lambda _: member_tls(values, protocol))
        certificates.reload_if_changed()
        return lambda: certificates.context

    def _list_itself(self, call: Call, message: bytes) -> None:
        """Answer MemberList with the proxy as the only member.

        Clients that refresh their endpoints from the member list then keep using the proxy.
        """
        del message
        url = self._values["advertise-client-url"]
        member = Member(name=socket.gethostname(), clientURLs=[url])
        call.reply(MemberListResponse(members=[member]).SerializeToString())

    async def serve(self, listening: TlsSettings | None) -> None:
        """Serve clients until the process ends."""
        loop = asyncio.get_running_loop()
        contain_exceptions(self._log, self._http_endpoints.contained.inc)
        if (interval := self._values["endpoints-auto-sync-interval"]) > 0:
            self._upstream.sync_endpoints(interval / SECOND)
        metrics = self._values["metrics-addr"]
        url = metrics_url(metrics) if metrics else None
        if url is not None and url.is_secure and listening is None:
            text = "KeyFile and CertFile are not presented"
            raise StartError(f"cannot listen on TLS for {url.address}: {text}")
        server = self._server(loop, self._router, self._capacity)
        protocol_factory = ClientProtocol if listening is None else self._tls_protocols(listening)
        address = self._values["listen-addr"]
        for bound in bind_urls([address_to_bind(address)]):
            server.listen(bound.socket, protocol_factory)
        self._log("info", "listening for gRPC proxy client requests", address=address)
        if url is not None:
            metrics_server = self._server(loop, {}, METRICS_BYTES)
            for bound in bind_urls([url]):
                metrics_server.listen(
                    bound.socket, protocol_factory if url.is_secure else ClientProtocol
                )
            self._log("info", "gRPC proxy listening for metrics", address=metrics)
        self._log("info", "started gRPC proxy", address=address)
        if notified := os.environ.get("NOTIFY_SOCKET"):
            notify_init_daemon(notified, READY, self._sink)
        await loop.create_future()  # run forever

    def _server(
        self, loop: asyncio.AbstractEventLoop, router: Mapping[bytes, Method], capacity: int
    ) -> ClientServer:
        def rejected(peer: str, why: str) -> None:
            self._log("warn", "rejected connection", error=why, **{"remote-addr": peer})

        return ClientServer(
            loop,
            router,
            self._http_endpoints.routes(self._values["advertise-client-url"]),
            self._limits(),
            on_rejected=rejected,
            on_refused=lambda peer, refusal: None,
            on_activity=lambda: None,
            in_turn=loop.call_soon,
            may_accept=lambda _: True,
            intercept=None,
            identify=credentials,
            holds=False,
            account=Account(capacity, loop.call_later, partial(self._log, "warn")),
        )

    def _limits(self) -> Limits:
        values = self._values
        interval, timeout = (
            values[name] / SECOND or NEVER
            for name in ("grpc-keepalive-interval", "grpc-keepalive-timeout")
        )
        return Limits(
            message_bytes_max=REQUEST_BYTES_MAX,
            concurrent_streams=values["max-concurrent-streams"],
            keepalive_min_time=values["grpc-keepalive-min-time"] / SECOND,
            keepalive_interval=interval,
            keepalive_timeout=timeout,
        )

    def _tls_protocols(self, settings: TlsSettings) -> Callable[[ClientServer], ClientProtocol]:
        certificates = Certificates(settings, self._log_reload)
        certificates.reload_if_changed()
        return partial(TlsProtocol, Handshakes(certificates, asyncio.get_running_loop().call_soon))


def metrics_url(text: str) -> Url:
    """Parse --metrics-addr into a URL to bind, ignoring an HTTP path. Raises StartError."""
    scheme, separator, rest = text.strip().partition("://")
    is_unix = scheme.lower() in ("unix", "unixs")
    try:
        url = parse_url(scheme + separator + (rest if is_unix else re.split("[/?#]", rest)[0]))
    except ValueError as error:
        reason = str(error)
        is_no_url = reason.startswith("parse ")  # etcd gives no details for these
        raise StartError(f"cannot parse {quote(text)}" if is_no_url else reason) from None
    return url if is_unix else address_to_bind(url.host)._replace(scheme=url.scheme)


def address_to_bind(text: str) -> Url:
    """Resolve --listen-addr to a URL to bind; no host means all addresses. Raises StartError."""
    try:
        host, port = split_host_port(text)
    except ValueError as error:
        raise StartError(f"listen tcp: {error}") from None
    if not host:
        return Url("http", f"[::]:{port}", "", text)
    found = addresses_of(host)
    if not found:
        raise StartError(f"listen tcp: lookup {host}: no such host")
    return Url(
        "http", f"[{found[0]}]:{port}" if ":" in found[0] else f"{found[0]}:{port}", "", text
    )
