"""Detecting whether a member has clients, from connection counts and from gateway requests."""

from __future__ import annotations

from pathlib import Path

from tests.support.actors.shm import make_shm
from trouped.actors.raft_node.batching.client_activity import (
    FOLLOW_SECONDS,
    ClientActivity,
)
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.transport.shm.table import Cell


def test_an_idle_member_has_no_clients(tmp_path: Path) -> None:
    clients = ClientActivity(make_shm(tmp_path))
    clients.poll(10.0)

    assert clients.until <= 10.0
    assert not clients.signal_due(10.0)


def test_a_connection_is_a_client_for_as_long_as_it_is_open(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    clients = ClientActivity(shm)
    shm.set("gateway-1", Cell.CONNECTIONS, 1)
    clients.poll(10.0)
    assert clients.until > 10.0

    shm.set("gateway-1", Cell.CONNECTIONS, 0)
    clients.poll(10.0 + FOLLOW_SECONDS)

    assert clients.until <= 10.0 + FOLLOW_SECONDS


def test_watchers_are_signalled_to_the_leader_periodically(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    clients = ClientActivity(shm)
    clients.note(10.0)
    assert not clients.signal_due(10.0)

    GatewayStateWriter(shm, "gateway-1").follows = 1

    pauses = (0.0, 0.1, FOLLOW_SECONDS / 2)
    assert [clients.signal_due(10.0 + pause) for pause in pauses] == [True, False, True]
