"""Connections that threads make for a raft node."""

from __future__ import annotations

import os
import select
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.descriptors import few_descriptors
from trouped.transport.peers.connection import Timing
from trouped.transport.peers.direct import Place
from trouped.transport.peers.handshakes import Dialled, Handshakes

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
