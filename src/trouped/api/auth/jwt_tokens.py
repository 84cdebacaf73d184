"""JSON Web Tokens: `--auth-token jwt,sign-method=RS256,priv-key=…,pub-key=…`.

A token's `exp` and `nbf` are wall-clock times, as in the JWT standard and in etcd, so the machines
that sign and verify tokens need synchronised clocks. This module is imported only if JWTs are
configured.

A token names its user's password hash by a digest, and ends with that hash. Its auth revision would
not suffice, because a restore takes the cluster's auth revision back. Tokens from etcd have no
digest, and are valid only if the record of revocations shows it.
"""

import json
from hashlib import pbkdf2_hmac, sha256
from math import inf
from pathlib import Path
from typing import Any, Final, cast

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)
from cryptography.x509 import load_pem_x509_certificate

from trouped.api.auth.tokens import Source, TokenAheadError
from trouped.environment import env
from trouped.etcdpb.auth_pb2 import User
from trouped.kv.auth.revocations import LOGINS_ROW, Revocations
from trouped.kv.auth.state import FRESH, USER_ROW
from trouped.kv.errors import AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, EtcdError
from trouped.net.go_syntax import parse_duration
from trouped.net.tls import pem

TTL_SECONDS: Final = 300.0
SECRET_CHECK_ROUNDS: Final = 100_000
INVALID_OPTIONS: Final = "auth: invalid auth options"
MISSING_KEY: Final = "auth: missing key data"
MISMATCH: Final = "auth: public and private keys don't match"
VERIFY_ONLY: Final = "auth: token signing attempted with verify-only key"
_PROVISIONAL: Final = "trouped_provisional"
_LOGIN: Final = "trouped_login"
_MALFORMED: Final = (ValueError, TypeError, OverflowError, RecursionError)
"""Built-in exceptions that some PyJWT versions raise for a bad token, instead of PyJWTError.

For example, a token with deeply nested JSON causes RecursionError before it is verified.
"""
_KEY_TYPES: Final[dict[str, Any]] = {
    "RS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "PS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "ES": (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey),
    "Ed": (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey),
}
_CURVES: Final = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}


class JwtTokens:
    """Signs and verifies JWTs with the keys named in the --auth-token options."""

    def __init__(self, options: str) -> None:
        """Parse the part of --auth-token after `jwt,`. Raises ValueError with etcd's text."""
        named = dict(option.partition("=")[::2] for option in options.split(",") if option)
        self.is_provisional = False
        """Tokens that are signed while this is set are valid only for as long as it stays set."""
        self.method = named.get("sign-method", "")
        try:
            ttl = named.get("ttl", "")
            self.ttl = parse_duration(ttl) / 1e9 if ttl else TTL_SECONDS
            private, public = (
                Path(named[name]).read_bytes() if named.get(name) else b""
                for name in ("priv-key", "pub-key")
            )
        except (OSError, ValueError) as error:
            raise ValueError(INVALID_OPTIONS) from error
        signing, verifying = _load_keys(self.method, private, public)
        self._jws = jwt.PyJWS([self.method])
        self._signing_key = None if signing is None else self._bind(signing)
        self._verifying_key = self._bind(verifying)
        algorithm: Any = self._verifying_key.Algorithm
        self.key_warning: str = algorithm.check_key_length(verifying) or ""
        """Why the key is too short, or "". As in etcd, a short key works."""
        # The supervisor logs `key_warning` once. PyJWT would repeat the check for every token.
        algorithm.check_key_length = lambda key: None
        if self._signing_key is not None:
            self._check_key()

    def _bind(self, key: Any) -> jwt.Key:
        """Bind a key to sign-method. As in etcd, any bytes are an HMAC secret, even a PEM file."""
        load = jwt.Key.from_secret if isinstance(key, bytes) else jwt.Key.load
        return load(key, self.method, jws=self._jws)

    def _check_key(self) -> None:
        """Sign and verify a trial token. Raises ValueError if the key does not fit sign-method.

        A wrong key thus fails at start-up, and not at the first login.
        """
        try:
            self._jws.decode(self.sign("", 0, b""), self._verifying_key, [self.method])
        except (jwt.PyJWTError, ValueError) as error:
            raise ValueError(
                f"auth: the key of --auth-token does not fit sign-method={self.method}: {error}"
            ) from error

    def key_check(self) -> int:
        """Return a number, never 0, that is equal on members that accept each other's tokens.

        The value of a key pair comes from its public key. That of an HMAC secret could narrow down
        guesses, so it is slow to compute, and negative to mark it as confidential.
        """
        key, salt = self._verifying_key.prepared, f"trouped key check {self.method}".encode()
        if isinstance(key, bytes):
            sign, digest = -1, pbkdf2_hmac("sha256", key, salt, SECRET_CHECK_ROUNDS)
        else:
            sign, digest = 1, sha256(salt + _der_bytes(key)).digest()
        return sign * (1 + int.from_bytes(digest[:2]))

    def sign(self, user: str, revision: int, password_hash: bytes) -> str:
        """Return a signed token for `user`. Raises ValueError if there is only a public key."""
        if self._signing_key is None:
            raise ValueError(VERIFY_ONLY)
        claims = {"username": user, "revision": revision, "exp": int(env.time() + self.ttl)}
        claims[_LOGIN] = _digest(password_hash)
        if self.is_provisional:
            claims[_PROVISIONAL] = True
        payload = json.dumps(claims, separators=(",", ":")).encode()
        return self._jws.encode(payload, self._signing_key, self.method)

    def find(self, token: str, source: Source, now: float) -> tuple[str, int | None, float]:
        """Verify a JWT; return its user, auth revision and expiry time (see `Tokens.find`)."""
        try:
            claims = json.loads(self._jws.decode(token, self._verifying_key, [self.method]))
            seconds_left = _seconds_left(claims)
        except (jwt.PyJWTError, *_MALFORMED) as error:
            raise EtcdError(INVALID_AUTH_TOKEN) from error
        if _PROVISIONAL in claims and not self.is_provisional:
            raise EtcdError(INVALID_AUTH_TOKEN)
        user, revision = claims.get("username"), claims.get("revision")
        if not isinstance(user, str) or not isinstance(revision, int | float):
            raise EtcdError(INVALID_AUTH_TOKEN)
        if not 0 <= revision < 1 << 63:  # Python's JSON parser accepts Infinity and NaN
            raise EtcdError(INVALID_AUTH_TOKEN)
        _check_not_revoked(user, int(revision), claims.get(_LOGIN), source)
        return user, int(revision), now + seconds_left

    def may_have_issued(self, token: str) -> bool:
        """Return whether a token's signature is valid."""
        try:
            self._jws.decode(token, self._verifying_key, [self.method])
        except (jwt.PyJWTError, *_MALFORMED):
            return False
        return True


def _check_not_revoked(user: str, revision: int, digest: object, source: Source) -> None:
    """Raise EtcdError if a token's user may have been deleted, or its password set, since."""
    current = (source.auth or FRESH) >> 1
    record = Revocations.load(source.auth_rows, LOGINS_ROW)
    if digest is None:
        is_valid = revision <= current and record.is_complete(revision, current)
    else:
        row = source.auth_rows(USER_ROW + user).get(USER_ROW + user)
        is_valid = row is not None and digest == _digest(User.FromString(row).password)
    if not is_valid or record.has(user, revision):
        raise TokenAheadError if revision > current else EtcdError(AUTH_OLD_REVISION)


def _digest(password_hash: bytes) -> str:
    """The hash has a random salt, so its digest does not help to guess the password."""
    return sha256(password_hash).hexdigest()[:32]


def _seconds_left(claims: Any) -> float:
    """Return how long a token stays valid. Raises ValueError or TypeError if it is not valid."""
    if not isinstance(claims, dict):
        raise TypeError("the claims are not a JSON object")
    now, expires = env.time(), claims.get("exp", inf)
    if not claims.get("nbf", 0) <= now < expires:
        raise ValueError("the token has expired or is not valid yet")
    return float(expires) - now


def _load_keys(method: str, private: bytes, public: bytes) -> tuple[Any, Any]:
    """Return the signing key (or None) and the verification key. Raises ValueError."""
    if method.startswith("HS"):
        if not private:
            raise ValueError(MISSING_KEY)
        return private, private
    if method[:2] not in _KEY_TYPES:
        raise ValueError("unsupported signing method: *jwt.signingMethodNone")
    if not private and not public:
        raise ValueError(MISSING_KEY)
    wanted_private, wanted_public = _KEY_TYPES[method[:2]]
    try:
        signing = load_pem_private_key(pem.normalize(private), None) if private else None
        verifying = (
            _public_key(pem.normalize(public)) if public else signing and signing.public_key()
        )
    except (TypeError, UnsupportedAlgorithm) as error:  # encrypted, or of an unknown type
        raise ValueError(f"auth: {error}") from error
    if (signing and not isinstance(signing, wanted_private)) or not isinstance(
        verifying, wanted_public
    ):
        raise ValueError(f"auth: the key of --auth-token is of the wrong type for {method}")
    if method in _CURVES and (curve := cast(Any, verifying).curve.name) != _CURVES[method]:
        raise ValueError(f"auth: {method} needs a key on the curve {_CURVES[method]}, not {curve}")
    if signing and _der_bytes(signing.public_key()) != _der_bytes(verifying):
        raise ValueError(MISMATCH)
    return signing, verifying


def _public_key(data: bytes) -> Any:
    if b"CERTIFICATE" in data:
        return load_pem_x509_certificate(data).public_key()
    return load_pem_public_key(data)


def _der_bytes(key: Any) -> bytes:
    found: bytes = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return found
