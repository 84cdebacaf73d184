"""Simple tokens and JWTs."""

import hmac
import math
import re
import time
from base64 import urlsafe_b64encode
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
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
from trouped.environment import env
from trouped.kv.auth.state import TOKEN_ROW
from trouped.kv.errors import INVALID_AUTH_TOKEN, EtcdError
from trouped.supervisor.config.load import parse

KEYS = {
    "RS256": rsa.generate_private_key(65537, 2048),
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}
SECRET = b"s" * 64
KEY = jwt.Key.from_secret(SECRET, "HS256")
ANNA = "auth/user/anna"
VIEW: Any = SimpleNamespace(
    auth=1, applied_index=10, auth_rows=lambda prefix: {ANNA: b""} if prefix == ANNA else {}
)


def at_revision(auth_revision: int) -> Any:
    return SimpleNamespace(**vars(VIEW) | {"auth": 2 * auth_revision + 1})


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

    token = signs.sign("anna", 7, b"")

    for tokens in (reads, signs):
        name, revision, ends = tokens.find(token, VIEW, 50.0)
        assert (name, revision) == ("anna", 7)
        assert ends == pytest.approx(50.0 + TTL_SECONDS, abs=10)
    with pytest.raises(ValueError, match=VERIFY_ONLY):
        reads.sign("anna", 7, b"")


def test_a_forged_or_malformed_jwt_is_rejected(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(SECRET)
    tokens = JwtTokens(f"sign-method=HS256,priv-key={secret},ttl=10s")
    claims = {"username": "root", "revision": 7, "exp": time.time() + 60}
    expired = jwt.encode({**claims, "exp": time.time() - 1}, KEY)

    assert tokens.find(jwt.encode(claims, KEY), at_revision(7), 0.0)[:2] == ("root", 7)
    for token in (
        jwt.encode(claims, jwt.Key.from_secret(b"t" * 64, "HS256")),
        jwt.encode(claims, jwt.Key.from_secret(SECRET, "HS512")),
        jwt.encode(claims, None, "none"),
        jwt.encode({"username": "root"}, KEY),
        jwt.encode({**claims, "revision": math.inf}, KEY),
        jwt.encode({**claims, "revision": math.nan}, KEY),
        jwt.encode({**claims, "exp": 10**400}, KEY),
        jwt.encode({**claims, "exp": math.nan}, KEY),
        jwt.encode({**claims, "exp": "never"}, KEY),
        jwt.encode({**claims, "nbf": time.time() + 30}, KEY),
        jwt.PyJWS().encode(b"[]", KEY),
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

        token = tokens.sign("anna", 7, b"")

        signed, _, signature = token.encode().rpartition(b".")
        expected = hmac.digest(secret.read_bytes(), signed, f"sha{bits}")
        assert signature == urlsafe_b64encode(expected).rstrip(b"=")
        assert tokens.find(token, VIEW, 0.0)[:2] == ("anna", 7)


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
            assert tokens.find(tokens.sign("anna", 7, b""), VIEW, 0.0)[0] == "anna"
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


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("method", "size", "reasons"),
    [("HS256", 31, ["31 bytes"]), ("HS256", 32, []), ("RS256", 1024, ["1024 bits"])],
)
def test_a_short_key_works_and_is_logged_once(tmp_path: Path, method, size, reasons) -> None:
    key = b"s" * size
    if method == "RS256":
        pair = rsa.generate_private_key(65537, size)
        key = pair.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "key").write_bytes(key)

    config = parse([f"--auth-token=jwt,sign-method={method},priv-key={tmp_path}/key"], {})
    tokens = tokens_of(config.auth_token, 0)

    assert tokens.find(tokens.sign("anna", 7, b""), VIEW, 0.0)[0] == "anna"
    logged = [fields["reason"] for text, fields in config.warnings if "is short" in text]
    assert [re.search(r"\d+ (bytes|bits)", reason)[0] for reason in logged] == reasons


def test_invalid_options_are_reported(tmp_path: Path) -> None:
    private, _ = write_key_pair(tmp_path, "RS256")
    _, other = write_key_pair(tmp_path, "ES256")

    for options, text in {
        "ttl=1s": "unsupported signing method",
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


def test_a_simple_token_has_sixteen_letters_and_an_index_of_up_to_twenty_digits() -> None:
    assert re.fullmatch("[a-zA-Z]{16}", new_letters())
    assert new_letters() != new_letters()
    assert digest("abc").hex().startswith("ba7816bf8f01cfea")
    assert refusal(SimpleTokens(300), "a." + "9" * 20)[0] is TokenAheadError
    for token in ("a." + "9" * 21, "a.b.11", "a.9", "a.\u0661\u0661"):
        assert refusal(SimpleTokens(300), token)[0] is EtcdError


def test_simple_tokens_last_five_minutes_by_default() -> None:
    assert (tokens_of("simple", 0).ttl, tokens_of("", 7).ttl) == (300, 7)


@pytest.fixture
def hmac_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """An --auth-token that signs with SECRET, on a machine whose clock stands at 1000."""
    monkeypatch.setattr(env, "time", lambda: 1000.0)
    (tmp_path / "a=b").write_bytes(SECRET)
    return f"jwt,sign-method=HS256,priv-key={tmp_path}/a=b,pub-key=,"


@pytest.mark.parametrize(("ttl", "expires"), [("", 1300), ("ttl=2m", 1120)])
def test_a_jwt_has_etcds_claims_and_a_digest(hmac_options: str, ttl: str, expires: int) -> None:
    token = tokens_of(hmac_options + ttl, 7).sign("anna", 3, b"")

    claims = jwt.PyJWS().decode(token, KEY)
    assert claims == b'{"username":"anna","revision":3,"exp":%d,"trouped_login":"%s"}' % (
        expires,
        b"e3b0c44298fc1c149afbf4c8996fb924",
    )


@pytest.mark.parametrize(
    ("claims", "found"),
    [
        ({}, ("anna", 3, math.inf)),
        ({"nbf": 1000, "exp": 3001}, ("anna", 3, 2051)),
        ({"revision": 0.0}, ("anna", 0, math.inf)),
        ({"revision": 2**63 - 1}, ("anna", 2**63 - 1, math.inf)),
        ({"nbf": 1001}, None),
        ({"exp": 1000}, None),
        ({"revision": -1}, None),
        ({"revision": 2**63}, None),
        ({"revision": "3"}, None),
        ({"username": 1}, None),
        ({"trouped_provisional": True}, None),
    ],
)
def test_the_limits_of_each_claim(hmac_options: str, claims: Any, found: Any) -> None:
    tokens = tokens_of(hmac_options, 0)
    token = jwt.encode({"username": "anna", "revision": 3} | claims, KEY)

    if found:
        assert tokens.find(token, at_revision(found[1]), 50.0) == found
    else:
        assert refusal(tokens, token) == (EtcdError, INVALID_AUTH_TOKEN)


def test_a_jwt_without_a_digest_must_not_be_ahead_of_the_cluster(hmac_options: str) -> None:
    token = jwt.encode({"username": "anna", "revision": 4}, KEY)

    with pytest.raises(TokenAheadError):
        tokens_of(hmac_options, 0).find(token, at_revision(3), 0.0)


def test_a_provisional_jwt_ends_with_the_provisional_state(hmac_options: str) -> None:
    tokens = tokens_of(hmac_options, 0)
    lasting = tokens.sign("anna", 3, b"")
    tokens.is_provisional = True
    provisional = tokens.sign("anna", 3, b"")

    assert tokens.find(provisional, VIEW, 0) == tokens.find(lasting, VIEW, 0)
    assert b'"trouped_provisional":true' in jwt.PyJWS().decode(provisional, KEY)
    tokens.is_provisional = False
    assert refusal(tokens, provisional) == (EtcdError, INVALID_AUTH_TOKEN)


def test_the_public_key_may_come_in_a_certificate(tmp_path: Path) -> None:
    private, public = write_key_pair(tmp_path, "EdDSA")
    key, name, day = KEYS["EdDSA"], x509.Name.from_rfc4514_string("CN=a"), datetime(2020, 1, 1)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, day, day).sign(key, None)
    public.write_bytes(certificate.public_bytes(Encoding.PEM))

    token = JwtTokens(f"sign-method=EdDSA,priv-key={private}").sign("anna", 7, b"")

    assert JwtTokens(f"sign-method=EdDSA,pub-key={public}").find(token, VIEW, 0)[0] == "anna"


def test_an_unusable_key_is_explained(tmp_path: Path) -> None:
    short, key = tmp_path / "short", rsa.generate_private_key(65537, 1024)
    short.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    _, public = write_key_pair(tmp_path, "ES256")
    other, _ = write_key_pair(tmp_path, "EdDSA")
    locked, encryption = tmp_path / "locked", BestAvailableEncryption(b"password")
    locked.write_bytes(KEYS["ES256"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption))
    the_key = "auth: the key of --auth-token"

    for options, text in {
        "none": r"unsupported signing method: \*jwt.signingMethodNone",
        f"ES384,pub-key={public}": "auth: ES384 needs a key on the curve secp384r1, not secp256r1",
        f"ES512,pub-key={public}": "auth: ES512 needs a key on the curve secp521r1, not secp256r1",
        f"ES256,priv-key={other},pub-key={public}": f"{the_key} is of the wrong type for ES256",
        f"PS512,priv-key={short}": f"{the_key} does not fit sign-method=PS512: .+",
        f"ES256,priv-key={locked}": "auth: Password was not given.*",
    }.items():
        with pytest.raises(ValueError, match=f"^{text}$"):
            JwtTokens(f"sign-method={options}")
