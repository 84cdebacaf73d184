"""Simple tokens and JWTs."""

from __future__ import annotations

import hmac
import math
import time
from base64 import urlsafe_b64encode
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from trouped.api.auth.jwt_tokens import (
    INVALID_OPTIONS,
    MISMATCH,
    MISSING_KEY,
    TTL_SECONDS,
    VERIFY_ONLY,
    JwtTokens,
)
from trouped.api.auth.token_factory import tokens_of
from trouped.api.auth.tokens import SimpleTokens, TokenAheadError, digest, new_letters
from trouped.kv.auth.state import TOKEN_ROW
from trouped.kv.errors import INVALID_AUTH_TOKEN, EtcdError

KEYS = {
    "RS256": rsa.generate_private_key(65537, 2048),
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}
VIEW: Any = SimpleNamespace(auth=3, applied_index=10, auth_rows=lambda prefix: {})


def write_key_pair(directory: Path, method: str) -> tuple[Path, Path]:
    """Write a key for a method; return its private and public file."""
    key: Any = KEYS["RS256" if method.startswith("PS") else method]
    private, public = directory / f"{method}.key", directory / f"{method}.pub"
    private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    public.write_bytes(
        key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    return private, public


def refusal(tokens: Any, token: str, now: float = 0.0) -> Any:
    with pytest.raises(EtcdError) as caught:
        tokens.find(token, VIEW, now)
    return type(caught.value), caught.value.status


@pytest.mark.parametrize("method", ["RS256", "PS256", "ES256", "EdDSA"])
def test_a_jwt_carries_its_user_and_revision(method: str, tmp_path: Path) -> None:
    private, public = write_key_pair(tmp_path, method)
    signs = JwtTokens(f"sign-method={method},priv-key={private},pub-key={public}")
    reads = JwtTokens(f"sign-method={method},pub-key={public}")

    token = signs.sign("anna", 7)

    for tokens in (reads, signs):
        name, revision, ends = tokens.find(token, VIEW, 50.0)
        assert (name, revision) == ("anna", 7)
        assert ends == pytest.approx(50.0 + TTL_SECONDS, abs=10)
    with pytest.raises(ValueError, match=VERIFY_ONLY):
        reads.sign("anna", 7)


def test_a_forged_or_malformed_jwt_is_rejected(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(b"s" * 64)
    tokens = JwtTokens(f"sign-method=HS256,priv-key={secret},ttl=10s")
    claims = {"username": "root", "revision": 7, "exp": time.time() + 60}
    expired = jwt.encode({**claims, "exp": time.time() - 1}, b"s" * 64, "HS256")

    assert tokens.find(jwt.encode(claims, b"s" * 64, "HS256"), VIEW, 0.0)[:2] == ("root", 7)
    for token in (
        jwt.encode(claims, b"t" * 64, "HS256"),
        jwt.encode(claims, b"s" * 64, "HS512"),
        jwt.encode(claims, None, "none"),
        jwt.encode({"username": "root"}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "revision": math.inf}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "revision": math.nan}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "exp": 10**400}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "exp": math.nan}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "exp": "never"}, b"s" * 64, "HS256"),
        jwt.encode({**claims, "nbf": time.time() + 30}, b"s" * 64, "HS256"),
        jwt.PyJWS().encode(b"[]", b"s" * 64, "HS256"),
        expired,
        urlsafe_b64encode(b"[" * 6000).decode() + ".e30.AAAA",
        "nonsense",
        "",
    ):
        assert refusal(tokens, token) == (EtcdError, INVALID_AUTH_TOKEN), token


@pytest.mark.parametrize("bits", [256, 384, 512])
def test_any_pem_file_is_an_hmac_secret(bits: int, tmp_path: Path) -> None:
    for secret in (*write_key_pair(tmp_path, "RS256"), *write_key_pair(tmp_path, "EdDSA")):
        tokens = JwtTokens(f"sign-method=HS{bits},priv-key={secret}")

        token = tokens.sign("anna", 7)

        signed, _, signature = token.encode().rpartition(b".")
        expected = hmac.digest(secret.read_bytes(), signed, f"sha{bits}")
        assert signature == urlsafe_b64encode(expected).rstrip(b"=")
        assert tokens.find(token, VIEW, 0.0)[:2] == ("anna", 7)


@pytest.mark.filterwarnings("ignore:.*key is 1024 bits")
def test_every_key_either_works_with_a_method_or_is_refused_at_startup(tmp_path: Path) -> None:
    keys: dict[str, Any] = {
        "rsa2048": KEYS["RS256"],
        "rsa1024": rsa.generate_private_key(65537, 1024),
        "p256": KEYS["ES256"],
        "p384": ec.generate_private_key(ec.SECP384R1()),
        "p521": ec.generate_private_key(ec.SECP521R1()),
        "k256": ec.generate_private_key(ec.SECP256K1()),
        "ed25519": KEYS["EdDSA"],
    }
    rsa_methods = {kind + bits for kind in ("RS", "PS") for bits in ("256", "384", "512")}
    working: dict[str, set[str]] = {name: set() for name in keys}
    for name, key in keys.items():
        path = tmp_path / name
        path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        for method in (*rsa_methods, "ES256", "ES384", "ES512", "EdDSA"):
            try:
                tokens = JwtTokens(f"sign-method={method},priv-key={path}")
            except ValueError:
                continue
            assert tokens.find(tokens.sign("anna", 7), VIEW, 0.0)[0] == "anna"
            working[name].add(method)

    assert working == {
        "rsa2048": rsa_methods,
        "rsa1024": rsa_methods - {"PS512"},
        "p256": {"ES256"},
        "p384": {"ES384"},
        "p521": {"ES512"},
        "k256": set(),
        "ed25519": {"EdDSA"},
    }


def test_invalid_options_are_reported(tmp_path: Path) -> None:
    private, _ = write_key_pair(tmp_path, "RS256")
    _, other = write_key_pair(tmp_path, "ES256")

    for options, text in {
        "sign-method=RS256": MISSING_KEY,
        "sign-method=HS256": MISSING_KEY,
        f"sign-method=RS256,priv-key={tmp_path}/none": INVALID_OPTIONS,
        f"sign-method=RS256,priv-key={private},ttl=soon": INVALID_OPTIONS,
        f"sign-method=RS256,priv-key={private},pub-key={other}": "wrong type for RS256",
    }.items():
        with pytest.raises(ValueError, match=text):
            tokens_of(f"jwt,{options}", 0)
    KEYS["RS256"], kept = rsa.generate_private_key(65537, 2048), KEYS["RS256"]
    (tmp_path / "new").mkdir()
    _, another = write_key_pair(tmp_path / "new", "RS256")
    KEYS["RS256"] = kept
    with pytest.raises(ValueError, match=MISMATCH):
        JwtTokens(f"sign-method=RS256,priv-key={private},pub-key={another}")


def test_a_simple_token_expires_when_unused() -> None:
    letters = new_letters()
    row = {TOKEN_ROW + digest(letters).hex(): b"\x92\xa4anna\xcd\x03\xe8"}  # stamp 1000
    view: Any = SimpleNamespace(
        auth=3, applied_index=10, auth_rows=lambda prefix: row if prefix in row else {}
    )
    tokens = SimpleTokens(300)

    for now in (5000.0, 5299.0):  # the TTL runs from the first sight of the stamp
        assert tokens.find(f"{letters}.7", view, now) == ("anna", None, math.inf)
    with pytest.raises(EtcdError):
        tokens.find(f"{letters}.7", view, 5300.0)


def test_a_token_from_an_unapplied_entry_raises_token_ahead() -> None:
    tokens = SimpleTokens(300)

    assert refusal(tokens, "letters.11") == (TokenAheadError, INVALID_AUTH_TOKEN)
    for token in ("letters.10", "letters", "letters.x", "letters.\u0661", ".", "", "a." + "9" * 99):
        assert refusal(tokens, token) == (EtcdError, INVALID_AUTH_TOKEN), token
