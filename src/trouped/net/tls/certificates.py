"""Builds TLS contexts from certificate, key, CA and CRL files, and reloads them when they change.

The files are checked before each handshake, and read again if one has changed. If the new files are
unusable, that is reported once and the previously loaded certificates stay in use. If nothing has
been loaded yet, because a gateway started while the files were broken, every client is rejected.
While there are connections, their owner also polls the CRL, and closes those that it lists.

Error messages are worded like etcd's and Go's, wherever those have an equivalent.
"""

import ctypes
import os
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from trouped.base.records import frozen
from trouped.net.go_syntax import quote
from trouped.net.tls import pem
from trouped.net.tls.cipher_suites import openssl_ciphers
from trouped.net.tls.client_ca_list import advertise_client_cas
from trouped.net.tls.host_names import matches as matches
from trouped.net.tls.tls_socket import TlsSocket

if TYPE_CHECKING:  # troupectl starts faster without the settings
    from trouped.base.actor_config import ActorConfig
from trouped.net.tls.verification import disable_session_cache, verify_like_go

PROTOCOLS: Final = ("h2", "http/1.1")
"""The protocols that a TLS listener offers by ALPN, in order of preference.

`h2` comes first because some reverse proxies offer both protocols and then send gRPC, which works
only over HTTP/2.
"""
VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
NO_CERTIFICATE: Final = "tls: failed to find any PEM data in certificate input"
WRONG_NAME: Final = "client certificate authentication failed"  # etcd's text
NAMES_REPORTED_MAX: Final = 5
"""How many of a certificate's names are listed in the error when none of them is allowed."""
SECURITY_LEVEL_MIN: Final = 2
"""OpenSSL's level for 112 bits of security: RSA keys of 2048 bits, and no SHA-1 signatures."""
CRL_POLL_SECONDS: Final = 1.0
type Connected = ssl.SSLObject | ssl.SSLSocket
_CERTIFICATE_LABELS: Final = (b"CERTIFICATE", b"X509 CERTIFICATE")
_MFD_CLOEXEC: Final = 1
_STRONGER_KEY: Final = "an RSA key of at least 2048 bits or an ECDSA key of at least 256 bits"
_PAIR_ERRORS: Final = {
    "KEY_VALUES_MISMATCH": "tls: private key does not match public key",
    "KEY_TYPE_MISMATCH": "tls: private key type does not match public key type",
    "EE_KEY_TOO_SMALL": "tls: the certificate's key is too small in {cert}: "
    f"issue a certificate with {_STRONGER_KEY}",
    "CA_KEY_TOO_SMALL": "tls: the key of a CA is too small in {cert}: "
    f"use a CA with {_STRONGER_KEY}",
    "CA_MD_TOO_WEAK": "tls: a certificate's signature is too weak in {cert}: "
    "issue it again with SHA-256 or stronger",
}


class CertificateError(Exception):
    """A certificate, key, CA or CRL file cannot be used."""


@frozen
class TlsSettings:
    """The TLS flags of a listener or of outgoing connections."""

    cert_file: str
    key_file: str
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    client_crl_file: str = ""
    client_cert_allowed_hostname: tuple[str, ...] = ()
    cipher_suites: tuple[str, ...] = ()
    tls_min_version: str = ""
    tls_max_version: str = ""

    @classmethod
    def of(cls, config: ActorConfig) -> TlsSettings:
        """Return the settings of a member's client listeners."""
        return cls(
            cert_file=config.cert_file,
            key_file=config.key_file,
            trusted_ca_file=config.trusted_ca_file,
            client_cert_auth=config.client_cert_auth,
            client_crl_file=config.client_crl_file,
            client_cert_allowed_hostname=config.client_cert_allowed_hostname,
            cipher_suites=config.cipher_suites,
            tls_min_version=config.tls_min_version,
            tls_max_version=config.tls_max_version,
        )

    @property
    def wants_certificate(self) -> bool:
        """Whether the other side must present a certificate. As in etcd, a CA file implies this."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


def make_context(settings: TlsSettings) -> ssl.SSLContext:
    """Load the files into a server-side TLS context. Raises CertificateError."""
    _check_pair(settings)
    context = new_context(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.set_alpn_protocols(list(PROTOCOLS))
    # Session resumption is disabled: OpenSSL does not verify the certificate of a resumed session,
    # and that certificate may have expired in the meantime.
    context.options |= ssl.OP_NO_TICKET  # of TLS 1.2
    context.num_tickets = 0
    disable_session_cache(context)
    advertise_client_cas(context, _set_up(context, settings))
    return context


def make_dialling_context(settings: TlsSettings) -> ssl.SSLContext:
    """Load the files into a client-side TLS context. Raises CertificateError.

    With `wants_certificate`, the server's certificate must be valid for the host name that was
    dialled. Otherwise the server is not verified.
    """
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    if not settings.wants_certificate:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if settings.cert_file or settings.key_file:
        _check_pair(settings)
    _set_up(context, settings)
    return context


def make_client_context(
    protocol: str, *, authority: str = "", cert: str = "", key: str = "", trusting: bool = False
) -> ssl.SSLContext:
    """Return the TLS context for an outgoing connection. Raises CertificateError.

    `protocol` is the application protocol to offer by ALPN. `authority` is the path of the CA file.
    If `trusting` is set, the server's certificate is not verified.
    """
    settings = TlsSettings(cert, key, trusted_ca_file=authority, client_cert_auth=True)
    context = make_dialling_context(settings)
    context.set_alpn_protocols([protocol])
    if trusting:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def new_context(protocol: int) -> ssl.SSLContext:
    """Return a context that refuses weak keys and signatures even if the system allows them."""
    context = ssl.SSLContext(protocol)
    context.sslsocket_class = TlsSocket
    if context.security_level < SECURITY_LEVEL_MIN:
        ciphers = [cipher["name"] for cipher in context.get_ciphers()]
        context.set_ciphers(":".join([*ciphers, f"@SECLEVEL={SECURITY_LEVEL_MIN}"]))
    return context


def _check_pair(settings: TlsSettings) -> None:
    cert, key = settings.cert_file, settings.key_file
    if not cert or not key:
        text = f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
        raise CertificateError(text)


def _set_up(context: ssl.SSLContext, settings: TlsSettings) -> list[bytes]:
    """Apply the settings that clients and servers share; return the CA file's certificates."""
    context.minimum_version = VERSIONS.get(settings.tls_min_version, ssl.TLSVersion.TLSv1_2)
    if settings.tls_max_version:
        context.maximum_version = VERSIONS[settings.tls_max_version]
    if ciphers := openssl_ciphers(settings.cipher_suites):
        context.set_ciphers(ciphers)
    if settings.cert_file:
        load_pair(context, settings.cert_file, settings.key_file)
    if settings.wants_certificate:
        verify_like_go(context)
        if settings.trusted_ca_file:
            return _trust(context, settings.trusted_ca_file)
        context.set_default_verify_paths()  # the system's CAs, as in Go
    return []


def load_pair(context: ssl.SSLContext, cert: str, key: str) -> None:
    """Load a certificate chain and its key into a context. Raises CertificateError."""
    cert_blocks, key_blocks = pem.decode(_read(cert)), pem.decode(_read(key))
    chain = _certificates(cert_blocks)
    if not chain:
        if not cert_blocks:
            raise CertificateError(NO_CERTIFICATE)
        found = ", but did find a private key; PEM inputs may have been switched"
        text = "tls: failed to find certificate PEM data in certificate input"
        raise CertificateError(text + (found if _keys(cert_blocks) else ""))
    if not _keys(key_blocks):
        text = "tls: failed to find any PEM data in key input"
        if _certificates(key_blocks):
            text = "tls: found a certificate rather than a key in the PEM for the private key"
        raise CertificateError(text)
    try:
        # An empty password keeps OpenSSL from prompting for one on the terminal.
        try:
            context.load_cert_chain(cert, key, password="")
        except ssl.SSLError:  # perhaps PEM formatting that only Go accepts
            with _memory_file(pem.encode([*chain, _keys(key_blocks)[0]])) as path:
                context.load_cert_chain(path, password="")
    except (OSError, ValueError) as error:
        if known := _PAIR_ERRORS.get(getattr(error, "reason", None) or ""):
            raise CertificateError(known.format(cert=cert)) from None
        text = "tls: failed to parse private key" if _is_parsable(chain) else NO_CERTIFICATE
        raise CertificateError(text) from None


def _certificates(blocks: list[pem.Block]) -> list[pem.Block]:
    return [block for block in blocks if block.label in _CERTIFICATE_LABELS]


def _keys(blocks: list[pem.Block]) -> list[pem.Block]:
    return [block for block in blocks if block.label.endswith(b"PRIVATE KEY")]


@contextmanager
def _memory_file(data: bytes) -> Iterator[str]:
    """Yield the path of an in-memory file that contains `data`.

    `ssl` loads keys only from files, and a private key must not be written to disk.
    """
    # os.memfd_create is missing from Pythons that were built for an old C library, such as conda's.
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"pem", _MFD_CLOEXEC)
    if descriptor < 0:
        raise CertificateError(f"memfd_create: {os.strerror(ctypes.get_errno()).lower()}")
    with open(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        yield f"/proc/self/fd/{descriptor}"


def _is_parsable(certificates: list[pem.Block]) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cadata=pem.encode(certificates).decode())
    except ssl.SSLError:
        return False
    return True


def _trust(context: ssl.SSLContext, path: str) -> list[bytes]:
    certificates = read_certificates(path)
    try:
        for der in certificates:
            context.load_verify_locations(cadata=der)
    except ssl.SSLError, ValueError:
        raise CertificateError(f"no certificate can be read from {path}") from None
    return certificates


def read_certificates(path: str) -> list[bytes]:
    """Return the certificates of a PEM file as DER, at least one. Raises CertificateError."""
    certificates = [block.der for block in _certificates(pem.decode(_read(path)))]
    if not certificates:
        raise CertificateError(f"no certificate can be read from {path}")
    return certificates


def _read(path: str) -> bytes:
    """Return a file's content. Raises CertificateError with Go's error text."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        verb = "read" if isinstance(error, IsADirectoryError) else "open"
        reason = os.strerror(error.errno or 0).lower()
        raise CertificateError(f"{verb} {path}: {reason}") from None


def revoked_serials(path: str) -> frozenset[int]:
    """Return the serial numbers in a CRL file, in DER (as etcd requires) or PEM.

    As in etcd, the CRL's issuer and dates are ignored. Raises CertificateError.
    """
    from cryptography import x509

    data = _read(path)
    lists = [block.der for block in pem.decode(data) if block.label == b"X509 CRL"] or [data]
    try:
        found = [revoked for der in lists for revoked in x509.load_der_x509_crl(der)]
        return frozenset(revoked.serial_number for revoked in found)
    except ValueError:
        raise CertificateError(f"no revocation list can be read from {path}") from None


class Certificates:
    """The currently loaded TLS files, which are reloaded when they change.

    Use `context` for a handshake. After the handshake, call `refusal` to check whether the client
    is allowed, and `name_of` to get the user name in its certificate.
    """

    def __init__(
        self,
        settings: TlsSettings,
        report: Callable[[str, str], None],
        make: Callable[[TlsSettings], ssl.SSLContext] = make_context,
    ) -> None:
        """Keep the TLS settings, whose files are reloaded when they change.

        `report(msg, error)` is called after each change. `error` is "" if the new files have
        loaded.
        """
        self._make = make
        self._settings = settings
        self._report = report
        self._paths = [
            path
            for path in (
                settings.cert_file,
                settings.key_file,
                settings.trusted_ca_file,
                settings.client_crl_file,
            )
            if path
        ]
        self._file_states: object = None
        self._context: ssl.SSLContext | None = None
        self._revoked: frozenset[int] | None = None if settings.client_crl_file else frozenset()
        self._polled: frozenset[int] = frozenset()
        self.has_crl = bool(settings.client_crl_file) and settings.wants_certificate
        self._names = settings.client_cert_allowed_hostname

    @property
    def context(self) -> ssl.SSLContext | None:
        """The context for the next handshake, or None if the files have never been usable."""
        self.reload_if_changed()
        return self._context

    def reload_if_changed(self) -> None:
        """Reload the files if one of them has changed."""
        states = [file_state(path) for path in self._paths]
        if states != self._file_states:
            first, self._file_states = self._file_states is None, states
            self._load(first=first)
        elif self._context is not None and self._context.session_stats()["number"]:
            # The session cache could not be disabled. A new context has an empty one.
            with suppress(CertificateError):  # the files are broken, as already reported
                self._context = self._make(self._settings)

    def _load(self, *, first: bool) -> None:
        errors = []
        try:
            self._context = self._make(self._settings)
        except CertificateError as error:
            errors.append(str(error))
        if self._settings.client_crl_file:
            try:
                self._revoked = revoked_serials(self._settings.client_crl_file)
            except CertificateError as error:
                errors.append(str(error))
        if errors:
            kept = self._context is not None and self._revoked is not None
            msg = "certificates can't be used" + (", keeping those read before" if kept else "")
            self._report(msg, "; ".join(errors))
        elif not first:
            self._report("certificates were replaced", "")

    def refusal(self, tls: Connected) -> str:
        """Return why a client is rejected despite a successful handshake, or "" to accept it.

        The CRL and the allowed host names are checked here. This method and `name_of` raise
        ValueError or SSLError for a certificate that OpenSSL accepted but Python cannot parse.
        """
        if not self._settings.wants_certificate:
            return ""
        if self._revoked is None:
            return "the revocation list can't be read"
        if self._revoked and (revocation := self.revocation(serials_of(tls))):
            return revocation
        if self._names:
            presented = subject_names(tls)
            if not any(matches(allowed, presented) for allowed in self._names):
                names = ", ".join(quote(value) for _, value in presented[:NAMES_REPORTED_MAX])
                return f"{WRONG_NAME}: it is for {names or 'no host'}, which is not allowed"
        return ""

    def poll_crl(self) -> bool:
        """Reload changed files, and return whether the CRL lists more than at the last call."""
        self.reload_if_changed()
        before, self._polled = self._polled, self._revoked or frozenset()
        return self._polled is not before and not self._polled <= before

    def revocation(self, serials: set[int]) -> str:
        """Return why a chain with these serial numbers is refused, or "" if none is revoked."""
        for serial in serials & (self._revoked or frozenset()):
            return f"transport: certificate serial {serial:x} revoked"  # etcd's text
        return ""

    def name_of(self, tls: Connected) -> str:
        """Return the Common Name that authenticates the client; "" without --client-cert-auth."""
        return common_name(tls) if self._settings.client_cert_auth else ""


def file_state(path: str) -> tuple[int, ...]:
    """Return the stat fields that change when a file is replaced or written to."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def serials_of(tls: Connected) -> set[int]:
    """Return the serial numbers of the client's certificate and of the chain it has sent."""
    from cryptography import x509

    own: Any = tls.getpeercert()
    sent = tls.get_unverified_chain() or []
    others = {x509.load_der_x509_certificate(each).serial_number for each in sent}
    return {int(own["serialNumber"], 16), *others}


def common_name(tls: Connected) -> str:
    """Return the Common Name in the peer's certificate, or "" if it has none.

    If the subject has several Common Names, the last one counts, as in Go.
    """
    name = ""
    subject: Any = (tls.getpeercert() or {}).get("subject", ())
    for part in subject:
        for kind, value in part:
            if kind == "commonName":
                name = value
    return name


def subject_names(tls: Connected) -> tuple[tuple[str, str], ...]:
    """Return the subject alternative names in the peer's certificate, as (type, value) pairs."""
    names: Any = (tls.getpeercert() or {}).get("subjectAltName", ())
    return tuple(names)
