"""PEM files with blank lines are also read for JWT keys, health checks and the proxies."""

from pathlib import Path

import pytest

from tests.support.certificates import Authority, Pair
from trouped.api.auth import jwt_tokens
from trouped.cli import health
from trouped.proxy.grpc import server


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    """A certificate and its key, with a blank line after every line."""
    issued = Authority(tmp_path).issue("alice")
    for path in (issued.cert, issued.key):
        path.write_bytes(path.read_bytes().replace(b"\n", b"\n\n"))
    return issued


def test_jwt_keys(pair: Pair) -> None:
    signs, verifies = jwt_tokens._load_keys("ES256", pair.key.read_bytes(), pair.cert.read_bytes())

    assert signs.public_key() == verifies


def test_client_certificate_of_the_health_check(pair: Pair) -> None:
    assert health._unverified_context(str(pair.cert), str(pair.key))
    with pytest.raises(OSError, match="found a certificate rather than a key"):
        health._unverified_context(str(pair.cert), None)


def test_client_certificate_of_the_grpc_proxy(pair: Pair) -> None:
    assert server.common_name_in(str(pair.cert)) == "alice"
