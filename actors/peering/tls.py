"""Peer TLS (mTLS): builds TLS contexts from etcd's --peer-* flags and checks certificates.

The certificate files are checked for changes before each handshake, as they are for clients
(net/tls/certificates.py). The rules for plaintext are in transport/peers/plaintext_policy.py.
"""

import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from trouped.actors.peering.address_check import AddressCheck
from trouped.actors.peering.http import PeerHttpEndpoints
from trouped.actors.peering.markers import is_marked
from trouped.base.actor_config import ActorConfig
from trouped.environment import env
from trouped.net.go_syntax import quote
from trouped.net.tls.certificates import (
    CRL_POLL_SECONDS,
    WRONG_NAME,
    Certificates,
    TlsSettings,
    common_name,
    make_context,
    make_dialling_context,
    matches,
    serials_of,
    subject_names,
)
from trouped.net.tls.handshake_errors import reason_of
from trouped.transport.local.log import Logger
from trouped.transport.peers.security import DISCONNECT_ERRORS
from trouped.transport.peers.tcp.connection import RefusedError
from trouped.transport.peers.zeromq.tls_tunnel import TunnelSettings


def sort_listeners(
    descriptors: Iterable[int], speaks: Iterable[str]
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Split listening sockets into (plaintext, TLS).

    `speaks` names the protocol of each descriptor. Unix sockets are always plaintext, because their
    traffic cannot be intercepted.
    """
    plain: list[int] = []
    secure: list[int] = []
    for descriptor, protocol in zip(descriptors, speaks, strict=True):
        with socket.socket(fileno=os.dup(descriptor)) as listener:
            is_local = listener.family == socket.AF_UNIX
        (plain if is_local or protocol == "plaintext" else secure).append(descriptor)
    return tuple(plain), tuple(secure)


def settings_of(config: ActorConfig) -> tuple[TlsSettings, TlsSettings]:
    """Return the TLS settings for (inbound, outbound) peer connections.

    With --peer-auto-tls every certificate is self-signed, so none is verified, as in etcd.
    """
    if config.peer_auto_tls:
        self_signed = TlsSettings(
            cert_file=config.peer_cert_file,
            key_file=config.peer_key_file,
            cipher_suites=config.cipher_suites,
            tls_min_version=config.tls_min_version,
            tls_max_version=config.tls_max_version,
        )
        return self_signed, self_signed

    def with_pair(cert_file: str, key_file: str, *, client_cert_auth: bool) -> TlsSettings:
        return TlsSettings(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=config.peer_trusted_ca_file,
            client_cert_auth=client_cert_auth,
            client_crl_file=config.peer_crl_file,
            client_cert_allowed_hostname=config.peer_cert_allowed_hostname,
            cipher_suites=config.cipher_suites,
            tls_min_version=config.tls_min_version,
            tls_max_version=config.tls_max_version,
        )

    own = config.peer_cert_file, config.peer_key_file
    shown = (config.peer_client_cert_file, config.peer_client_key_file)
    return (
        with_pair(*own, client_cert_auth=config.peer_client_cert_auth),
        with_pair(*(shown if shown[0] else own), client_cert_auth=True),
    )


def _required_server_name(config: ActorConfig) -> str:
    """Return the name that a dialled peer's certificate must contain, or "" for the peer's host.

    Without a CA file every public CA is trusted, so forged SRV records could name any host that has
    a certificate. Like etcd, a member that has discovered its cluster in DNS during this start
    therefore requires the --discovery-srv domain in the certificate. Such a member is recognised by
    having both --discovery-srv and an initial cluster.
    """
    is_found_in_dns = config.discovery_srv and "https://" in config.initial_cluster_text
    return config.discovery_srv if is_found_in_dns and not config.peer_trusted_ca_file else ""


def _inbound_context(settings: TlsSettings) -> ssl.SSLContext:
    context = make_context(settings)
    context.set_alpn_protocols(["http/1.1"])  # for HTTP clients; members do not use ALPN
    return context


class PeerTls:
    """Wraps peer connections in TLS and checks their certificates. Thread-safe.

    Implements transport.peers.security.Security.
    """

    def __init__(self, config: ActorConfig, log: Logger) -> None:
        self.pages = PeerHttpEndpoints()
        self._log = log
        self._last_logged = ""
        self._common_names = () if config.peer_auto_tls else config.peer_cert_allowed_cn
        self._checks_address = not config.peer_skip_client_san_verification
        self._addresses = AddressCheck()
        self._server_name = _required_server_name(config)
        inbound, outbound = settings_of(config)
        self._inbound = Certificates(inbound, self._log_reload, _inbound_context)
        self._outbound = Certificates(outbound, self._log_reload, make_dialling_context)
        self._lock = env.lock()
        self._revocable: dict[ssl.SSLSocket, tuple[Certificates, set[int]]] = {}

    def _log_reload(self, msg: str, error: str) -> None:
        """Log a certificate reload or its failure, unless it repeats the previous line.

        The inbound and the outbound TLS context each report the same reload.
        """
        if msg + error != self._last_logged:
            self._last_logged = msg + error
            if error:
                self._log.warning(msg, error=error)
            else:
                self._log.info(msg)

    def wrap(self, connection: socket.socket, host: str) -> ssl.SSLSocket:
        """Wrap a socket as a TLS client of `host`, or as a TLS server if `host` is empty.

        Raises RefusedError while the member has no usable certificate.
        """
        with self._lock:
            context = (self._outbound if host else self._inbound).context
        if context is None:
            raise RefusedError("the member has no certificate that can be used")
        name = host and (self._server_name or host).partition("%")[0].removesuffix(".")
        return context.wrap_socket(
            connection,
            server_side=not host,
            server_hostname=name or None,
            do_handshake_on_connect=False,
        )

    def refusal(self, tls: ssl.SSLSocket, host: str) -> str:
        """Check the peer's certificate after the handshake; return why it is rejected, or ""."""
        if tls.context.verify_mode == ssl.CERT_NONE:
            return ""
        certificates = self._outbound if host else self._inbound
        try:
            if certificates.has_crl:  # first, so that no change of the CRL is missed
                self._watch(tls, certificates)
            refusal = certificates.refusal(tls)
            if not refusal and self._common_names and common_name(tls) not in self._common_names:
                refusal = f"{WRONG_NAME}: common name {quote(common_name(tls))} is not allowed"
            if not refusal and not host and self._checks_address:
                refusal = _wrong_address(tls, self._addresses)
        except (ssl.SSLError, ValueError) as error:
            return f"tls: failed to parse certificate from peer: {error}"
        return refusal

    def _watch(self, tls: ssl.SSLSocket, certificates: Certificates) -> None:
        serials = serials_of(tls)
        with self._lock:
            if not self._revocable:
                env.start_thread("peer-crl", self._poll_crl)
            self._revocable[tls] = certificates, serials

    def _poll_crl(self) -> None:
        """Shut down the sockets of revoked certificates, until no socket is open.

        Their owners then see the end of the connection, and close them.
        """
        while True:
            env.sleep(CRL_POLL_SECONDS)
            with self._lock:
                self._inbound.reload_if_changed()
                self._outbound.reload_if_changed()
                for tls, (certificates, serials) in list(self._revocable.items()):
                    if tls.fileno() < 0:
                        del self._revocable[tls]
                    elif why := certificates.revocation(serials):
                        self._log.warning("closing a connection to a peer", error=why)
                        del self._revocable[tls]
                        with suppress(OSError):  # it has ended by itself
                            # SSLSocket.shutdown would leave its owner with a plaintext socket.
                            socket.socket.shutdown(tls, socket.SHUT_RDWR)
                if not self._revocable:
                    return

    def reason(self, error: OSError) -> str:
        """Describe a TLS failure for the log; return "" if the connection was merely closed."""
        is_refusal = isinstance(error, ssl.SSLError) and not isinstance(error, DISCONNECT_ERRORS)
        return reason_of(error) if is_refusal else ""

    def http_response(self, head: bytes) -> bytes:
        """Return the response to an HTTP request, given its request line and headers."""
        return self.pages.answer(head, is_secure=True)


def tunnel_settings(
    tls: PeerTls, data_dir: Path, socket_dir: Path, secure: tuple[int, ...]
) -> TunnelSettings:
    """Return the settings of the member's TLS tunnel; `secure` are its TLS listening sockets."""
    return TunnelSettings(
        socket_dir=socket_dir,
        security=tls,
        descriptors=secure,
        accepts_http_peers=not is_marked(data_dir),
    )


def _wrong_address(tls: ssl.SSLSocket, addresses: AddressCheck) -> str:
    """Return why a client's certificate does not match its source address, or "" if it does.

    As in etcd, the certificate must contain that IP address or a DNS name that resolves to it.
    """
    names = subject_names(tls)
    address = str(tls.getpeername()[0]).removeprefix("::ffff:")
    hosts = [name for kind, name in names if kind == "DNS"]
    valid = [name for kind, name in names if kind == "IP Address"]
    if not (hosts or valid) or matches(address, names):
        return ""
    if not hosts:
        return f"x509: certificate is valid for {', '.join(valid)}, not {address}"
    if addresses.matches(address, hosts):
        return ""
    shown = " ".join(f'"{host}"' for host in hosts)
    return f'tls: "{address}" does not match any of DNSNames [{shown}]'
