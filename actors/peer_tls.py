"""What members show each other by TLS: etcd's flags for it, and the rule for those without.

Files are looked at before each handshake, as those for clients are (api/certificates.py). Members
of the first release take the flags and speak plaintext all the same. So a member that was founded
by one speaks it too, with whom it has to, until all members speak TLS; that is written down, and
holds from then on. Who begins without data never speaks plaintext.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from trouped.actors.peer_pages import PeerPages
from trouped.api.certificates import (
    WRONG_NAME,
    Certificates,
    TlsSettings,
    common_name,
    make_context,
    make_dialling_context,
    matches,
    subject_names,
)
from trouped.api.go_syntax import quote
from trouped.api.handshake_errors import reason_of
from trouped.transport.log import Logger
from trouped.transport.peers.address import look_up
from trouped.transport.peers.direct import RefusedError
from trouped.transport.peers.door import ENDED, DoorSettings

MARK: Final = Path("member", "peer-tls")
"""In the data directory of a member whose peers all speak TLS."""


def is_marked(data_dir: Path) -> bool:
    """Tell whether plaintext is refused for good."""
    return (data_dir / MARK).exists()


def mark(data_dir: Path) -> None:
    """Refuse plaintext from now on."""
    path = data_dir / MARK
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    os.close(descriptor)
    folder = os.open(path.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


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


def settings_of(config: Mapping[str, Any]) -> tuple[TlsSettings, TlsSettings]:
    """Return what guests are shown and have to show, and the same for who is dialled.

    With --peer-auto-tls everybody has made a certificate himself: none is checked, as in etcd.
    """
    if config["peer_auto_tls"]:
        made = TlsSettings(
            cert_file=config["peer_cert_file"],
            key_file=config["peer_key_file"],
            cipher_suites=tuple(config["cipher_suites"]),
            tls_min_version=config["tls_min_version"],
            tls_max_version=config["tls_max_version"],
        )
        return made, made

    def with_pair(cert_file: str, key_file: str, *, client_cert_auth: bool) -> TlsSettings:
        return TlsSettings(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=config["peer_trusted_ca_file"],
            client_cert_auth=client_cert_auth,
            client_crl_file=config["peer_crl_file"],
            client_cert_allowed_hostname=tuple(config["peer_cert_allowed_hostname"]),
            cipher_suites=tuple(config["cipher_suites"]),
            tls_min_version=config["tls_min_version"],
            tls_max_version=config["tls_max_version"],
        )

    own = config["peer_cert_file"], config["peer_key_file"]
    shown = (config["peer_client_cert_file"], config["peer_client_key_file"])
    return (
        with_pair(*own, client_cert_auth=config["peer_client_cert_auth"]),
        with_pair(*(shown if shown[0] else own), client_cert_auth=True),
    )


def _context_for_guests(settings: TlsSettings) -> ssl.SSLContext:
    context = make_context(settings)
    context.set_alpn_protocols(["http/1.1"])  # for pages; members ask for nothing
    return context


class PeerTls:
    """Implements transport.peers.door.Security. Any thread may ask."""

    def __init__(self, config: Mapping[str, Any], log: Logger) -> None:
        self.pages = PeerPages()
        self._log = log
        self._said = ""
        self._common_names = () if config["peer_auto_tls"] else config["peer_cert_allowed_cn"]
        self._checks_address = not config["peer_skip_client_san_verification"]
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
        name = host.partition("%")[0].removesuffix(".")  # as certificates have it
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
                refusal = _wrong_address(tls)
        except (ssl.SSLError, ValueError) as error:
            return f"tls: failed to parse certificate from peer: {error}"
        return refusal

    def reason(self, error: OSError) -> str:
        """Say in words why TLS has failed; "" if the connection has only ended."""
        is_refusal = isinstance(error, ssl.SSLError) and not isinstance(error, ENDED)
        return reason_of(error) if is_refusal else ""

    def page(self, head: bytes) -> bytes:
        """Return the answer to an HTTP request."""
        return self.pages.answer(head)


def door_settings(
    tls: PeerTls, config: Mapping[str, Any], data_dir: Path, folder: Path, secure: tuple[int, ...]
) -> DoorSettings:
    """Return how a member speaks TLS; `secure` are the sockets on which it listens for it."""
    return DoorSettings(
        folder=folder,
        security=tls,
        descriptors=secure,
        plaintext=config["unsafe_peer_plaintext"] or not is_marked(data_dir),
    )


def _wrong_address(tls: ssl.SSLSocket) -> str:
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
    if any(address in look_up(host) for host in hosts if not host.startswith("*.")):
        return ""
    found = _names_of(address)
    for host in hosts:
        suffix = host[1:]
        if host in found or (host.startswith("*.") and any(one.endswith(suffix) for one in found)):
            return ""
    shown = " ".join(f'"{host}"' for host in hosts)
    return f'tls: "{address}" does not match any of DNSNames [{shown}]'


def _names_of(address: str) -> list[str]:
    """Return the names that DNS has for an address."""
    try:
        name, aliases, _ = socket.gethostbyaddr(address)
    except OSError:
        return []
    return [one.removesuffix(".") for one in (name, *aliases)]
