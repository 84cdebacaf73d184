"""What a member shows to clients by TLS and wants to be shown: files that may be replaced any time.

Before each handshake the files are looked at, and read again if one has changed. Those that can't
be used are told once and change nothing: the ones read before stay in use. Without any (a gateway
that starts while they are broken) nobody gets in.

Errors are etcd's and Go's texts, as far as they are about the same things.
"""

from __future__ import annotations

import ipaddress
import os
import ssl
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from trouped.api.cipher_suites import openssl_ciphers
from trouped.api.client_ca_list import name_authorities
from trouped.api.go_syntax import quote
from trouped.raft.message import field_names, frozen

PROTOCOLS: Final = ("h2", "http/1.1")
"""By preference. Reverse proxies offer both and send gRPC, which needs `h2`."""
VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
NO_CERTIFICATE: Final = "tls: failed to find any PEM data in certificate input"
DER: Final = 2  # _ssl.ENCODING_DER
WRONG_NAME: Final = "client certificate authentication failed"  # etcd's text
NAMES_TOLD: Final = 5
"""Of those in a certificate that is refused for them."""
SESSIONS_MAX: Final = 1000
"""Of clients of TLS 1.2, kept for when they come back: 10 KB each. OpenSSL would keep 20,000."""
Connected: TypeAlias = ssl.SSLObject | ssl.SSLSocket
_BEGIN: Final = b"-----BEGIN "
_CERTIFICATE: Final = _BEGIN + b"CERTIFICATE-----"


class CertificateError(Exception):
    """Files of certificates or keys that can't be used."""


@frozen
class TlsSettings:
    """The flags of TLS for clients."""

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
    def of(cls, config: Mapping[str, Any]) -> TlsSettings:
        """Take them from a configuration's fields."""
        fields = {name: config[name] for name in field_names(cls)}
        for name in ("client_cert_allowed_hostname", "cipher_suites"):
            fields[name] = tuple(fields[name])
        return cls(**fields)

    @property
    def wants_certificate(self) -> bool:
        """Whether clients must show one: an authority is enough for that, as in etcd."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


def make_context(settings: TlsSettings) -> ssl.SSLContext:
    """Read the files into what a server needs. Raises CertificateError."""
    _check_pair(settings)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.set_alpn_protocols(list(PROTOCOLS))
    # A ticket holds the client's certificate without those that vouch for it: who comes back with
    # one could not be looked at again. Go's clients keep none.
    context.options |= ssl.OP_NO_TICKET  # of TLS 1.2
    context.num_tickets = 0
    _set_up(context, settings)
    if settings.trusted_ca_file:
        name_authorities(context, settings.trusted_ca_file)
    return context


def make_dialling_context(settings: TlsSettings) -> ssl.SSLContext:
    """Read the files into what a member needs that dials another, which must have the name dialled.

    Without `wants_certificate` anybody will do. Raises CertificateError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False  # Go has given it up
    if not settings.wants_certificate:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if settings.cert_file or settings.key_file:
        _check_pair(settings)
    _set_up(context, settings)
    return context


def _check_pair(settings: TlsSettings) -> None:
    cert, key = settings.cert_file, settings.key_file
    if not cert or not key:
        text = f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
        raise CertificateError(text)


def _set_up(context: ssl.SSLContext, settings: TlsSettings) -> None:
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # who is trusted need not be a root
    context.minimum_version = VERSIONS.get(settings.tls_min_version, ssl.TLSVersion.TLSv1_2)
    if settings.tls_max_version:
        context.maximum_version = VERSIONS[settings.tls_max_version]
    if ciphers := openssl_ciphers(settings.cipher_suites):
        context.set_ciphers(ciphers)
    if settings.cert_file:
        load_pair(context, settings.cert_file, settings.key_file)
    if settings.wants_certificate:
        context.verify_mode = ssl.CERT_REQUIRED
        if settings.trusted_ca_file:
            _trust(context, settings.trusted_ca_file)
        else:
            context.set_default_verify_paths()  # the system's authorities, as for Go


def make_client_context(
    protocol: str, *, authority: str = "", cert: str = "", key: str = "", trusting: bool = False
) -> ssl.SSLContext:
    """Return what a client of others needs. Raises CertificateError.

    `protocol` is the one it speaks; a `trusting` one verifies nobody.
    """
    try:
        context = ssl.create_default_context(cafile=authority or None)
    except (ssl.SSLError, OSError):
        raise CertificateError(f"no certificate can be read from {authority}") from None
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 wants extensions, Go does not
    context.set_alpn_protocols([protocol])
    if bool(cert) != bool(key):
        text = f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
        raise CertificateError(text)
    if cert:
        load_pair(context, cert, key)
    if trusting:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def load_pair(context: ssl.SSLContext, cert: str, key: str) -> None:
    """Have a context show a certificate, or say what is wrong with it. Raises CertificateError."""
    shown, secret = _read(cert), _read(key)
    if _CERTIFICATE not in shown:
        if _BEGIN not in shown:
            raise CertificateError(NO_CERTIFICATE)
        found = ", but did find a private key; PEM inputs may have been switched"
        text = "tls: failed to find certificate PEM data in certificate input"
        raise CertificateError(text + (found if b" PRIVATE KEY-----" in shown else ""))
    if b" PRIVATE KEY-----" not in secret:
        text = "tls: failed to find any PEM data in key input"
        if _CERTIFICATE in secret:
            text = "tls: found a certificate rather than a key in the PEM for the private key"
        raise CertificateError(text)
    try:
        # The password is for keys that have one: OpenSSL would ask for it at the terminal.
        context.load_cert_chain(cert, key, password="")
    except (ssl.SSLError, OSError, ValueError) as error:
        reason = getattr(error, "reason", None) or ""
        text = "tls: failed to parse private key"
        if reason == "KEY_VALUES_MISMATCH":
            text = "tls: private key does not match public key"
        elif reason == "KEY_TYPE_MISMATCH":
            text = "tls: private key type does not match public key type"
        elif reason == "EE_KEY_TOO_SMALL":
            text = "tls: the certificate's key is too small for this system's OpenSSL"
        elif reason == "CA_MD_TOO_WEAK":  # SHA-1, say
            text = "tls: the certificate's signature is too weak for this system's OpenSSL"
        elif not _is_certificate(shown):
            text = NO_CERTIFICATE
        raise CertificateError(text) from None


def _is_certificate(shown: bytes) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=_ascii(shown))
    except ssl.SSLError:
        return False
    return True


def _trust(context: ssl.SSLContext, path: str) -> None:
    try:
        context.load_verify_locations(cadata=_ascii(_read(path)))
    except (ssl.SSLError, ValueError, TypeError):
        raise CertificateError(f"no certificate can be read from {path}") from None


def _ascii(pem: bytes) -> str:
    """Return certificates as Python's `ssl` takes them: comments may be in any language."""
    return pem.decode("ascii", "backslashreplace")


def _read(path: str) -> bytes:
    """Return what a file holds; errors are told as Go tells them."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        verb = "read" if isinstance(error, IsADirectoryError) else "open"
        reason = os.strerror(error.errno or 0).lower()
        raise CertificateError(f"{verb} {path}: {reason}") from None


def revoked_serials(path: str) -> frozenset[int]:
    """Return the numbers in a revocation list, DER as etcd has it or PEM. Raises CertificateError.

    Nothing else of it counts, neither its issuer nor its date: so it is in etcd.
    """
    from cryptography import x509

    data = _read(path)
    try:
        if data.startswith(_BEGIN):
            found = x509.load_pem_x509_crl(data)
        else:
            found = x509.load_der_x509_crl(data)
        return frozenset(revoked.serial_number for revoked in found)
    except ValueError:
        raise CertificateError(f"no revocation list can be read from {path}") from None


class Certificates:
    """The files in use; `context` for the next handshake, `refusal` and `name_of` after it."""

    def __init__(
        self,
        settings: TlsSettings,
        told: Callable[[str, str], None],
        make: Callable[[TlsSettings], ssl.SSLContext] = make_context,
    ) -> None:
        """`told(msg, error)` hears of replaced files; `error` is "" for those that are used."""
        self._make = make
        self._settings = settings
        self._told = told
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
        self._seen: object = None
        self._context: ssl.SSLContext | None = None
        self._revoked: frozenset[int] | None = None if settings.client_crl_file else frozenset()
        self._names = settings.client_cert_allowed_hostname

    @property
    def context(self) -> ssl.SSLContext | None:
        """What the next handshake is made with; None as long as no files could be used."""
        self.look()
        return self._context

    def look(self) -> None:
        """Read the files if one of them has changed."""
        seen = [_state(path) for path in self._paths]
        if seen != self._seen:
            first, self._seen = self._seen is None, seen
            self._load(first=first)
        elif self._context is not None and self._context.session_stats()["number"] > SESSIONS_MAX:
            with suppress(CertificateError):  # the files are broken now, and that was told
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
            self._told(msg, "; ".join(errors))
        elif not first:
            self._told("certificates were replaced", "")

    def refusal(self, tls: Connected) -> str:
        """Return why a client whose handshake has succeeded is not let in all the same, or "".

        This and `name_of` raise ValueError or SSLError for a certificate that can't be read:
        OpenSSL takes more for one than those who read it.
        """
        if not self._settings.wants_certificate:
            return ""
        if self._revoked is None:
            return "the revocation list can't be read"
        if self._revoked:
            for serial in _serials(tls) & self._revoked:
                return f"transport: certificate serial {serial:x} revoked"  # etcd's text
        if self._names:
            shown = subject_names(tls)
            if not any(matches(allowed, shown) for allowed in self._names):
                names = ", ".join(quote(value) for _, value in shown[:NAMES_TOLD])
                return f"{WRONG_NAME}: it is for {names or 'no host'}, which is not allowed"
        return ""

    def name_of(self, tls: Connected) -> str:
        """Return the common name a client is known by: only with --client-cert-auth."""
        return common_name(tls) if self._settings.client_cert_auth else ""


def _state(path: str) -> tuple[int, ...]:
    """Return what changes when a file is replaced or written to."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _serials(tls: Connected) -> set[int]:
    """Return the numbers of the client's certificate and of those it has sent with it."""
    from cryptography import x509

    own: Any = tls.getpeercert()
    chain: Any = getattr(tls, "get_unverified_chain", None)  # since Python 3.13
    if chain is not None:
        sent = chain() or []
    else:
        found = tls._sslobj.get_unverified_chain() or []  # type: ignore[union-attr]
        sent = [each.public_bytes(DER) for each in found if each is not None]
    others = {x509.load_der_x509_certificate(each).serial_number for each in sent}
    return {int(own["serialNumber"], 16), *others}


def common_name(tls: Connected) -> str:
    """Return the common name in the client's certificate, "" without one; the last, as for Go."""
    name = ""
    subject: Any = (tls.getpeercert() or {}).get("subject", ())
    for part in subject:
        for kind, value in part:
            if kind == "commonName":
                name = value
    return name


def subject_names(tls: Connected) -> tuple[tuple[str, str], ...]:
    """Return the names and addresses that the client's certificate is for."""
    names: Any = (tls.getpeercert() or {}).get("subjectAltName", ())
    return tuple(names)


def matches(wanted: str, shown: Iterable[tuple[str, str]]) -> bool:
    """Whether a certificate with these names is for a host name or an address, as Go sees it."""
    text = wanted[1:-1] if wanted.startswith("[") and wanted.endswith("]") else wanted
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        host = wanted.lower().removesuffix(".")
        return any(kind == "DNS" and _is_host(host, name.lower()) for kind, name in shown)
    return any(
        kind == "IP Address" and ipaddress.ip_address(value.strip()) == address
        for kind, value in shown
    )


def _is_host(host: str, pattern: str) -> bool:
    """Whether a name, or one with `*` as its first part, stands for a host."""
    pattern = pattern.removesuffix(".")
    if pattern.startswith("*."):
        first, dot, rest = host.partition(".")
        return bool(first and dot) and rest == pattern[2:]
    return bool(host) and host == pattern
