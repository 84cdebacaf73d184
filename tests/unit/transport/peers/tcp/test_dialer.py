"""Connections that threads make for a raft node."""

from __future__ import annotations

import json
import os
import select
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.descriptors import few_descriptors
from tests.support.transport.peers_tls import flags_of
from trouped.actors.peering.tls import PeerTls
from trouped.supervisor.config.config import parse
from trouped.transport.local.log import Logger
from trouped.transport.peers.frame import GREETING
from trouped.transport.peers.reject_log import PEER_REFUSED
from trouped.transport.peers.tcp.connection import Place
from trouped.transport.peers.tcp.dialer import Dialled, Handshakes
from trouped.transport.peers.timing import Timing

PATIENCE_SECONDS = 60.0


def no_tls() -> Any:
    raise AssertionError("nobody speaks TLS here")


def test_without_a_free_descriptor_a_try_has_failed_and_nothing_else(tmp_path: Path) -> None:
    handshakes = Handshakes((0xC1, 1), tmp_path, Timing(), no_tls)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        place = Place(2, "127.0.0.1", "127.0.0.1", listener.getsockname()[1], False)

        with few_descriptors():
            handshakes.dial(place, 0)
            told, _, _ = select.select([handshakes.descriptor], [], [], PATIENCE_SECONDS)

        assert told
        assert handshakes.made() == [Dialled(place, 0, None)]
        with pytest.raises(BlockingIOError):  # it was not even called
            listener.accept()
    os.close(handshakes.descriptor)


@pytest.mark.parametrize(
    ("matter", "cause"),
    [
        ("unknown", "unable to get local issuer certificate"),
        ("expired", "certificate has expired"),
        ("host", "not valid for '127.0.0.1'"),
        ("name", 'common name "somebody" is not allowed'),
        ("revoked", "revoked"),
    ],
)
def test_who_is_dialled_and_shows_a_wrong_certificate_is_told_of_once(
    tmp_path: Path, matter: str, cause: str
) -> None:
    ours, theirs = Authority(tmp_path), Authority(tmp_path, "other")
    shown = (theirs if matter == "unknown" else ours).issue(
        "shown",
        common_name="somebody" if matter == "name" else "member",
        hosts=["10.1.2.3" if matter == "host" else "127.0.0.1"],
        days=-1 if matter == "expired" else 30,
    )
    revoked = ours.revoke(tmp_path / "crl", *[shown] * (matter == "revoked"))
    checks = f"--peer-crl-file={revoked}", "--peer-cert-allowed-cn=member"
    config = parse(
        ["--data-dir=d", *flags_of(ours.issue("member"), ours, *checks)], {}
    ).for_actors()
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(shown.cert, shown.key)
    with (tmp_path / "log").open("w") as file, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        log = Logger(file.fileno(), "raft-node")
        patient = Timing(PATIENCE_SECONDS / 10, PATIENCE_SECONDS)
        handshakes = Handshakes((0xC1, 1), tmp_path, patient, lambda: PeerTls(config, log))
        place = Place(2, "127.0.0.1", "127.0.0.1", listener.getsockname()[1], True)

        for lane in range(2):
            handshakes.dial(place, lane)
            with listener.accept()[0] as guest, suppress(ssl.SSLError, ConnectionError):
                assert guest.recv(len(GREETING), socket.MSG_WAITALL) == GREETING
                with server.wrap_socket(guest, server_side=True) as tls:
                    assert not tls.recv(1)  # he is told nothing
            select.select([handshakes.descriptor], [], [], PATIENCE_SECONDS)
            assert handshakes.made() == [Dialled(place, lane, None)]
        handshakes.refusals.write(log)
    os.close(handshakes.descriptor)

    (line,) = map(json.loads, (tmp_path / "log").read_text().splitlines())
    assert (line["msg"], line["remote-addr"]) == (PEER_REFUSED, f"127.0.0.1:{place.port}")
    assert cause in line["error"]
