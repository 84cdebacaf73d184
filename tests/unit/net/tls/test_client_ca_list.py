"""The list of trusted CAs that a server sends, as seen by `openssl s_client`."""

import shutil
import socket
import subprocess

import pytest

from tests.support.certificates import Authority
from trouped.net.tls import client_ca_list
from trouped.net.tls.certificates import TlsSettings, make_context

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed"),
    pytest.mark.skipif(not client_ca_list.openssl(), reason="this Python's OpenSSL is hidden"),
]
NOBODY = "No client certificate CA names sent"


def shown(folder, version="-tls1_3"):
    """Connect with a certificate from one of two CAs, and return the client's output."""
    first, second = Authority(folder, "first"), Authority(folder, "second")
    server, client = first.issue("server"), second.issue("client")
    trusted = folder / "zwei Behörden.pem"
    text = f"# für alle\n{first.path.read_text()}\n{second.path.read_text()}"
    trusted.write_text(text, encoding="utf-8", newline="\r\n")
    context = make_context(TlsSettings(str(server.cert), str(server.key), str(trusted)))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        command = ["openssl", "s_client", version, "-nameopt", "RFC2253"]
        command += ["-connect", f"127.0.0.1:{listener.getsockname()[1]}"]
        command += ["-cert", client.cert, "-key", client.key]
        with (
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as asking,
            context.wrap_socket(listener.accept()[0], server_side=True) as tls,
        ):
            assert tls.getpeercert()["subject"] == ((("commonName", "client"),),)
            return asking.communicate(timeout=30)[0].decode()


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
def test_all_trusted_cas_are_advertised(tmp_path, version):
    assert "CA names\nCN=authority first\nCN=authority second\n" in shown(tmp_path, version)


def test_no_ca_is_advertised_if_the_list_is_too_long(tmp_path, monkeypatch):
    monkeypatch.setattr(client_ca_list, "NAMES_BYTES_MAX", 30)

    assert NOBODY in shown(tmp_path)


def test_clients_are_accepted_if_no_ca_can_be_advertised(tmp_path, monkeypatch):
    monkeypatch.setattr(client_ca_list, "openssl", lambda: None)

    assert NOBODY in shown(tmp_path)
