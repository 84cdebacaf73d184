"""A starting member's port is told from a closed one, and from a proxy without a member."""

import socket
from threading import Thread

from trouped.transport.peers.membership import silent_port


def test_only_a_port_that_nothing_reads_is_silent(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as port:
        url = f"http://127.0.0.1:{port.getsockname()[1]}"
        Thread(target=lambda: port.accept()[0].close()).start()
        assert not silent_port.is_silent(url)

        monkeypatch.setattr(silent_port, "WAIT_SECONDS", 0.05)
        assert silent_port.is_silent(url)
    assert not silent_port.is_silent(url)
