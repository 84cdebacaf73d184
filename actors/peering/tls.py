"""What members show each other by TLS: etcd's flags, and the checks of certificates.

Files are checked before each handshake, as for clients (net/tls/certificates.py). The rules
for plaintext are in plaintext_fallback.py.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Iterable
from pathlib import Path

from trouped.actors.peering.address_check import AddressCheck
from trouped.actors.peering.http import PeerPages
from trouped.actors.peering.plaintext_fallback import is_marked, may_fall_back
from trouped.base.actor_config import ActorConfig
from trouped.net.go_syntax import quote
from trouped.net.tls.certificates import (
    WRONG_NAME,
    Certificates,
    TlsSettings,
    common_name,
    make_context,
    make_dialling_context,
    matches,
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
    """Return which sockets are for plaintext and which for TLS; `speaks` is root's word on each.

    Nobody else can listen on the way to a Unix socket: there is no TLS on it.
    """
    plain: list[int] = []
    secure: list[int] = []
    for descriptor, spoken in zip(descriptors, speaks, strict=True):
        with socket.socket(fileno=os.dup(descriptor)) as listener:
            is_local = listener.family == socket.AF_UNIX
        (plain if is_local or spoken == "plaintext" else secure).append(descriptor)
    return tuple(plain), tuple(secure)


def settings_of(config: ActorConfig) -> tuple[TlsSettings, TlsSettings]:
    """Return what guests are shown and have to show, and the same for who is dialled.

    With --peer-auto-tls everybody has made a certificate himself: none is checked, as in etcd.
    """
    if config.peer_auto_tls:
        made = TlsSettings(
            cert_file=config.peer_cert_file,
            key_file=config.peer_key_file,
            cipher_suites=config.cipher_suites,
            tls_min_version=config.tls_min_version,
            tls_max_version=config.tls_max_version,
        )
        return made, made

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
    """Return the name that a dialled peer's certificate needs instead of its host's, or "".

    Without a CA file every public CA is trusted, so forged SRV records could name any host that has
    a certificate. Like etcd, a member that has found its cluster in DNS at this start therefore
    requires the domain. Only such a member has both --discovery-srv and an initial cluster.
    """
    is_found_in_dns = config.discovery_srv and "https://" in config.initial_cluster_text
    return config.discovery_srv if is_found_in_dns and not config.peer_trusted_ca_file else ""


def _context_for_guests(settings: TlsSettings) -> ssl.SSLContext:
    context = make_context(settings)
    context.set_alpn_protocols(["http/1.1"])  # for pages; members ask for nothing
    return context


class PeerTls:
    """Implements transport.peers.zeromq.tls_tunnel.Security. Any thread may ask."""

    def __init__(self, config: ActorConfig, log: Logger) -> None:
        self.pages = PeerPages()
        self._log = log
        self._said = ""
        self._common_names = () if config.peer_auto_tls else config.peer_cert_allowed_cn
        self._checks_address = not config.peer_skip_client_san_verification
        self._addresses = AddressCheck()
        self._server_name = _required_server_name(config)
        for_guests, for_dialling = settings_of(config)
        self._guests = Certificates(for_guests, self._told, _context_for_guests)
        self._dialled = Certificates(for_dialling, self._told, make_dialling_context)
        self._lock = threading.Lock()

    def _told(self, msg: str, error: str) -> None:
        """Say it once: the same files are read for both directions."""
        if msg + error != self._said:
            self._said = msg + error
            if error:
                self._log.warning(msg, error=error)
            else:
                self._log.info(msg)

    def wrap(self, connection: socket.socket, host: str) -> ssl.SSLSocket:
        """Begin TLS with the server `host`, or with a client if that is "". Raises RefusedError."""
        with self._lock:
            context = (self._dialled if host else self._guests).context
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
        """Return why somebody is not trusted although the handshake has succeeded, or ""."""
        if tls.context.verify_mode == ssl.CERT_NONE:
            return ""
        try:
            refusal = (self._dialled if host else self._guests).refusal(tls)
            if not refusal and self._common_names and common_name(tls) not in self._common_names:
                refusal = f"{WRONG_NAME}: common name {quote(common_name(tls))} is not allowed"
            if not refusal and not host and self._checks_address:
                refusal = _wrong_address(tls, self._addresses)
        except (ssl.SSLError, ValueError) as error:
            return f"tls: failed to parse certificate from peer: {error}"
        return refusal

    def reason(self, error: OSError) -> str:
        """Say in words why TLS has failed; "" if the connection has only ended."""
        is_refusal = isinstance(error, ssl.SSLError) and not isinstance(error, DISCONNECT_ERRORS)
        return reason_of(error) if is_refusal else ""

    def http_response(self, head: bytes) -> bytes:
        """Return the answer to an HTTP request."""
        return self.pages.answer(head)


def tunnel_settings(
    tls: PeerTls, config: ActorConfig, data_dir: Path, folder: Path, secure: tuple[int, ...]
) -> TunnelSettings:
    """Return how a member speaks TLS; `secure` are the sockets on which it listens for it."""
    is_unsafe = config.unsafe_peer_plaintext
    return TunnelSettings(
        socket_dir=folder,
        security=tls,
        descriptors=secure,
        plaintext=is_unsafe or may_fall_back(data_dir),
        keeps_plaintext=is_unsafe,
        accepts_http_peers=not is_marked(data_dir),
    )


def _wrong_address(tls: ssl.SSLSocket, addresses: AddressCheck) -> str:
    """Return why a client can't have its certificate at the address it comes from, or "".

    As etcd does: an address in the certificate, or one that a name in it has.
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
