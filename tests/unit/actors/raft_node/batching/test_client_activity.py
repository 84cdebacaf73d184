"""Detecting whether a member has clients, from connection counts and from gateway requests."""

from __future__ import annotations

from pathlib import Path

from tests.support.actors.shm import make_shm
from trouped.actors.raft_node.batching.client_activity import (
    ASK_SECONDS,
    PRESENT_SECONDS,
    ClientActivity,
)
from trouped.transport.shm.table import Cell


def test_an_idle_member_has_no_clients(tmp_path: Path) -> None:
    clients = ClientActivity(make_shm(tmp_path))
    clients.poll(10.0)

    assert not clients.present(10.0)
    assert not clients.ask_due(10.0)


def test_a_connection_is_a_client_for_as_long_as_it_is_open(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    clients = ClientActivity(shm)
    shm.set("gateway-1", Cell.CONNECTIONS, 1)
    clients.poll(10.0)
    assert clients.present(10.0)

    shm.set("gateway-1", Cell.CONNECTIONS, 0)
    clients.poll(10.0 + PRESENT_SECONDS)

    assert not clients.present(10.0 + PRESENT_SECONDS)


def test_clients_are_signalled_to_the_leader_periodically(tmp_path: Path) -> None:
    clients = ClientActivity(make_shm(tmp_path))
    clients.note(10.0)

    assert [clients.ask_due(10.0 + pause) for pause in (0.0, 0.1, ASK_SECONDS)] == [
        True,
        False,
        True,
    ]
