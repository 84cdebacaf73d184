"""What a member makes of its flags for TLS with others at the start, and what it remembers."""

from __future__ import annotations

from pathlib import Path
from typing import cast

import pytest

from tests.support.certificates import Authority
from tests.support.supervisor.client_tls import Sink
from trouped.actors.peering.plaintext_fallback import is_marked
from trouped.supervisor.config.config import Config, parse
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.logs.sink import LogSink
from trouped.supervisor.startup.peer_tls import with_peer_certificates


def prepared(
    folder: Path, *flags: str, initialized: bool = False, scheme: str = "https"
) -> tuple[Config, Sink]:
    """Return what the start makes of a configuration, and what it logs."""
    (folder / "d" / "member").mkdir(parents=True, exist_ok=True)
    url = f"{scheme}://127.0.0.1:1"
    usual = [f"--data-dir={folder / 'd'}", f"--listen-peer-urls={url}"]
    sink = Sink()
    config = parse([*usual, f"--initial-advertise-peer-urls={url}", *flags], {})
    assert config.speaks_peer_tls
    prepared = with_peer_certificates(config, cast(LogSink, sink), initialized=initialized)
    return prepared, sink


@pytest.fixture(scope="module")
def given(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Flags of a certificate."""
    pair = Authority(tmp_path_factory.mktemp("given")).issue("member")
    return [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--peer-key-file="], "KeyFile and CertFile must both be present[key: , cert: "),
        (["--peer-cert-file=none"], "open none: no such file or directory"),
        (["--peer-trusted-ca-file=none"], "open none: no such file or directory"),
        (["--peer-crl-file=none"], "open none: no such file or directory"),
        (
            ["--peer-client-cert-file=c"],
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: c]",
        ),
        (
            ["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=x"],
            "AllowedCNs and AllowedHostnames are mutually exclusive "
            '(cns=["a" "b"], hostnames=["x"])',
        ),
    ],
)
def test_what_etcd_refuses_is_refused_in_its_words(
    flags: list[str], text: str, given: list[str], tmp_path: Path
) -> None:
    with pytest.raises(ConfigError) as raised:
        prepared(tmp_path, *given, *flags)

    shown = raised.value.fields.get("error", str(raised.value))
    assert text in str(shown)
    assert not is_marked(tmp_path / "d")


def test_auto_tls_makes_a_certificate_once_and_gives_way_to_files(
    given: list[str], tmp_path: Path
) -> None:
    first, sink = prepared(tmp_path, "--peer-auto-tls")
    made = Path(first.peer_cert_file).read_bytes()
    again, _ = prepared(tmp_path, "--peer-auto-tls")
    with_files, told = prepared(tmp_path, "--peer-auto-tls", *given)

    assert first.peer_cert_file == str(tmp_path / "d" / "fixtures" / "peer" / "cert.pem")
    assert "automatically generate certificates" in [msg for _, msg, _ in sink.lines]
    assert Path(again.peer_cert_file).read_bytes() == made
    assert not with_files.peer_auto_tls
    assert "ignoring peer auto TLS since certs given" in told.messages


@pytest.mark.thorough
def test_who_begins_by_tls_keeps_to_it_until_told_otherwise(
    given: list[str], tmp_path: Path
) -> None:
    prepared(tmp_path, *given, initialized=True)  # founded by the first release, perhaps
    assert not is_marked(tmp_path / "d")
    prepared(tmp_path, *given, scheme="http")
    assert not is_marked(tmp_path / "d")

    prepared(tmp_path, *given)
    assert is_marked(tmp_path / "d")
    prepared(tmp_path, *given, initialized=True)
    assert is_marked(tmp_path / "d")

    _, sink = prepared(tmp_path, *given, "--unsafe-peer-plaintext", initialized=True)
    assert not is_marked(tmp_path / "d")
    assert any("any host" in msg for msg in sink.messages)
