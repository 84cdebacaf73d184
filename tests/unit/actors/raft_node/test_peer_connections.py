"""Direct connections between raft nodes, and the fallback to the transport."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.actors.shm import make_shm
from trouped.actors.metrics.layout import PEER_SLOTS, DirectMetric
from trouped.actors.raft_node.peer_connections import PeerConnections
from trouped.transport.local.log import Logger
from trouped.transport.peers.frame import GREETING
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.poll_loop import PollLoop
from trouped.transport.peers.tcp.connection import PeerAddress, hand_over
from trouped.transport.peers.timing import Timing

CLUSTER = 0xC1
PATIENCE_SECONDS = 10.0


class Node:
    """A fake raft node that owns connections. Peers reach it at `port`."""

    def __init__(self, folder: Path, member: int, loop: PollLoop) -> None:
        folder.mkdir()
        self.folder = folder
        self.member = member
        self.members = {1, 2}
        self.faults_enabled = True
        self.faulty = False
        self.log = Logger(sys.stderr.fileno(), "raft-node")
        self.got: list[tuple[int, int, list[bytes]]] = []
        self.lost: list[int] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setblocking(False)
        shm, timing = make_shm(folder), Timing(0.1, 1.0)
        identity = (CLUSTER, member)
        self.direct = PeerConnections(self, loop, shm, folder, identity, timing, self._no_tls)

    @property
    def peer_address(self) -> PeerAddress:
        host, port = self._listener.getsockname()
        return PeerAddress(self.member, host, host, port, False)

    def run_once(self) -> None:
        """Stand in for the transport and for the clock."""
        with suppress(BlockingIOError):
            hand_over(self._listener.accept()[0], self.folder, is_secure=False)
        self.direct.tick(time.monotonic())

    def close(self) -> None:
        self.direct.close_all()
        self._listener.close()

    def may_be_direct(self) -> bool:
        return not self.faulty

    def received(self, sender: int, lane: int, payloads: list[bytes], size: int) -> None:
        assert size > sum(map(len, payloads))
        self.got.append((sender, lane, payloads))

    def broken(self, member: int) -> None:
        self.lost.append(member)

    def knows(self, member: int) -> bool:
        return member in self.members

    def _no_tls(self) -> Any:
        raise AssertionError("nobody speaks TLS here")


class Pair:
    def __init__(self, folder: Path) -> None:
        self.loop = PollLoop()
        self.nodes = [Node(folder / str(member), member, self.loop) for member in (1, 2)]

    def run(self, until: Callable[[], object]) -> None:
        began = time.monotonic()
        while not until():
            assert time.monotonic() - began < PATIENCE_SECONDS, "it never happened"
            self.run_once()

    def run_once(self) -> None:
        self.loop.run_once(0.005)
        for node in self.nodes:
            node.run_once()

    def join(self) -> None:
        first, second = self.nodes
        first.direct.set_addresses([second.peer_address], time.monotonic())
        second.direct.set_addresses([first.peer_address], time.monotonic())
        self.run(lambda: first.direct.reaches(2) and second.direct.reaches(1))


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    pair = Pair(tmp_path)
    yield pair
    for node in pair.nodes:
        node.close()


def test_what_cannot_go_directly_is_left_to_the_transport(pair: Pair) -> None:
    first, second = pair.nodes
    assert not first.direct.send(2, Lane.APPEND, b"entries")
    pair.join()

    assert first.direct.send(2, Lane.APPEND, b"entries")
    assert not first.direct.send(3, Lane.CONTROL, b"vote")

    pair.run(lambda: second.got)
    assert second.got == [(1, Lane.APPEND, [b"entries"])]


def test_all_messages_use_the_transport_while_a_fault_is_set(pair: Pair) -> None:
    first, second = pair.nodes
    pair.join()

    first.faulty = True

    pair.run(lambda: not second.direct.reaches(1))
    assert second.lost
    assert not second.direct.send(1, Lane.CONTROL, b"vote")
    assert first.got == []
    first.faulty = False
    pair.run(lambda: first.direct.reaches(2) and second.direct.reaches(1))


def test_an_unidentified_connection_is_closed_while_a_fault_is_set(pair: Pair) -> None:
    first, _ = pair.nodes
    with socket.create_connection((first.peer_address.address, first.peer_address.port)) as guest:
        guest.sendall(GREETING)
        for _ in range(10):
            pair.run_once()
        first.faulty = True

        guest.sendall(b"who I am")
        for _ in range(10):
            pair.run_once()

        guest.settimeout(PATIENCE_SECONDS)
        with suppress(ConnectionResetError):  # what it said was not read
            assert guest.recv(1) == b""


def test_no_messages_are_exchanged_with_a_former_member(pair: Pair) -> None:
    first, second = pair.nodes
    pair.join()

    first.members = {1}

    pair.run(lambda: not second.direct.reaches(1))
    assert not first.direct.reaches(2)


def test_counter_rows_of_former_members_are_reused(pair: Pair) -> None:
    first, _ = pair.nodes
    pair.join()
    for member in range(3, 3 + 2 * PEER_SLOTS):
        first.members = {1, 2, member}
        assert first.direct._counters[member][DirectMetric.ID] == member

    assert list(first.direct._counters) == [2, member]
    first.members = {1}
    first.direct.tick(time.monotonic())  # connections of who has no figures any more end, too
