"""The transport actors of two members, with real databases and fake neighbouring actors."""

import json
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.actors.shm import context, make_shm
from tests.support.storage.database_driver import Filled, filled
from tests.support.transport.peers_world import free_ports, url
from trouped.actors.messages import PeerLinks, PeerMessages, PeerReceived, PeersChanged
from trouped.actors.metrics.histograms import round_trips
from trouped.actors.metrics.layout import PeerMetric, TransportMetric
from trouped.actors.peering.joining import write_join_info
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.slots import Slot, cell_of
from trouped.actors.shared.transport_state import TransportState
from trouped.actors.transport import actor as transport_module
from trouped.actors.transport.actor import Transport
from trouped.actors.wire import codec
from trouped.kv.cluster import Member, MemberChange
from trouped.kv.version import VERSION, packed
from trouped.raft.state import ConfState
from trouped.transport.local.control import ControlClient
from trouped.transport.local.streams import Links
from trouped.transport.peers.frame import Reason
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.membership.announce import JoinInfo
from trouped.transport.peers.peer import PeerMember
from trouped.transport.shm.table import SharedTable

pytestmark = pytest.mark.thorough

CLUSTER: Final = 0xC1
TIMEOUT_SECONDS: Final = 10.0


class Neighbour:
    """A fake raft node, snapshotter or lessor that records what the transport sends it."""

    def __init__(self, directory: Path, shm: SharedTable, name: str) -> None:
        self.got: list[Any] = []
        self.links = Links(
            shm=shm,
            name=name,
            incarnation=1,
            run_dir=directory,
            neighbours=["transport"],
            codec=codec,
            have=lambda sender: 0,
            welcome=lambda receiver, have: [],
            clock=time.monotonic,
            correlations={},
        )
        self.links.start()

    def turn(self) -> None:
        self.links.tick(time.monotonic())
        while self.links.socket.poll(1):
            received = self.links.accept(self.links.socket.recv())
            if received is not None:
                self.got.append(received[0])

    def of(self, kind: type) -> list[Any]:
        return [message for message in self.got if type(message) is kind]


class TransportMember:
    """One member: its shared memory, database, transport thread and fake neighbours."""

    def __init__(self, directory: Path, member_id: int, port: int, *, enable_faults: bool) -> None:
        directory.mkdir()
        self.directory = directory
        self.member_id = member_id
        self.shm = make_shm(directory)
        self.database: Filled | None = None
        self.neighbours = {
            name: Neighbour(directory, self.shm, name)
            for name in ("raft-node", "snapshotter", "lessor")
        }
        config = {
            "heartbeat_interval_ms": 50,
            "election_timeout_ms": 500,
            "listen_peer_urls": [url(port)],
            "max_request_bytes": 1 << 20,
            "enable_faults": enable_faults,
        }
        made = context(directory, "transport", config)
        self.failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(made,))
        self._thread.start()
        self.control = ControlClient(directory / "transport.ctl")

    def _run(self, made: Any) -> None:
        try:
            Transport.start(made)
        except BaseException as error:  # noqa: BLE001  # reported by the test's thread
            self.failure = error

    def bootstrap(self, members: list[Member]) -> None:
        """Publish the member and cluster ids, and add `members` to a new database."""
        for slot, value in (
            (RaftState.member_id, self.member_id),
            (RaftState.cluster_id, CLUSTER),
        ):
            self.shm.set("raft-node", cell_of(slot), value)
        (self.directory / "member").mkdir()
        self.database = filled(self.directory / "member")
        for member in members:
            self.change("add", member)

    def change(self, kind: Any, member: Member) -> int:
        """Apply a membership change; return its Raft log index."""
        assert self.database is not None
        machine, store = self.database.machine, self.database.store
        index = machine.applied_index + 1
        store.begin()
        machine.apply_conf_change(index, 1, ConfState(voters=(1, 2)), MemberChange(kind, member))
        machine.flush()
        store.commit()
        return index

    def send(self, name: str, message: object) -> None:
        assert self.neighbours[name].links.send("transport", message)

    def turn(self) -> None:
        assert self.failure is None, self.failure
        for neighbour in self.neighbours.values():
            neighbour.turn()

    def slot(self, slot: Slot | int) -> int:
        return self.shm.get("transport", cell_of(slot))

    def stop(self) -> None:
        self.control.ask("stop", TIMEOUT_SECONDS)
        self._thread.join()
        self.control.close()
        for neighbour in self.neighbours.values():
            neighbour.links.close()
        if self.database is not None:
            self.database.close()


Pair = tuple[TransportMember, TransportMember]


@pytest.fixture
def fast_health_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport_module, "UNHEALTHY_SECONDS", 0.2)


@pytest.fixture
def members() -> list[Member]:
    """Two members on free ports."""
    return [
        Member(number, f"m{number}", (url(port),))
        for number, port in enumerate(free_ports(2), start=1)
    ]


@pytest.fixture
def pair(members: list[Member]) -> Iterator[Pair]:
    """Two members that have no identity yet. Only the first has --enable-faults."""
    with tempfile.TemporaryDirectory(prefix="tr-", dir="/tmp") as directory:
        nodes = [
            TransportMember(
                Path(directory, member.name),
                member.id,
                int(member.peer_urls[0].rpartition(":")[2]),
                enable_faults=member.id == 1,
            )
            for member in members
        ]
        try:
            yield nodes[0], nodes[1]
        finally:
            for node in nodes:
                node.stop()


def run(pair: Pair, until: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not until():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        for node in pair:
            node.turn()


def connect(pair: Pair, members: list[Member]) -> None:
    for node in pair:
        node.bootstrap(members)
    run(pair, lambda: all(node.slot(TransportState.active_peers) == 1 for node in pair))
    run(
        pair,
        lambda: all(
            neighbour.links.is_open("transport")
            for node in pair
            for neighbour in node.neighbours.values()
        ),
    )


def payloads(node: TransportMember, name: str) -> list[tuple[int, int, bytes]]:
    return [
        row
        for message in node.neighbours[name].of(PeerReceived)
        for row in zip(message.senders, message.lanes, message.payloads, strict=True)
    ]


def test_each_lane_is_delivered_to_its_actor_with_the_sender_id(
    pair: Pair, members: list[Member]
) -> None:
    connect(pair, members)
    lanes = [Lane.CONTROL, Lane.APPEND, Lane.SNAPSHOT, Lane.LEASE]

    pair[0].send("raft-node", PeerMessages([2] * 4, list(lanes), [b"c", b"a", b"s", b"l"]))
    run(pair, lambda: len(payloads(pair[1], "raft-node")) == 2 and payloads(pair[1], "lessor"))
    run(pair, lambda: payloads(pair[1], "snapshotter"))

    assert sorted(payloads(pair[1], "raft-node")) == [(1, 0, b"c"), (1, 1, b"a")]
    assert payloads(pair[1], "snapshotter") == [(1, 2, b"s")]
    assert payloads(pair[1], "lessor") == [(1, 3, b"l")]


def test_active_peers_and_lowest_version_are_published(pair: Pair, members: list[Member]) -> None:
    connect(pair, members)
    first = pair[0]
    run(pair, lambda: first.slot(TransportState.lowest_version))
    run(pair, lambda: list(round_trips(first.shm).read()) == [2])

    assert first.slot(TransportState.lowest_version) == packed(VERSION)
    assert first.slot(TransportMetric.SENT_BYTES) > 0
    assert first.slot(TransportMetric.PEERS + PeerMetric.ID) == 2
    run(pair, lambda: first.slot(TransportMetric.PEERS + PeerMetric.VERSION) == packed(VERSION))
    assert first.slot(TransportMetric.PEERS + PeerMetric.ACTIVE_SINCE_NS) > 0
    assert first.control.ask("peers", TIMEOUT_SECONDS)["peers"][0]["name"] == "m2"


def test_payloads_sent_before_the_member_id_is_known_count_as_dropped(
    pair: Pair, members: list[Member]
) -> None:
    first = pair[0]
    raft_node = first.neighbours["raft-node"]
    run(pair, lambda: raft_node.links.is_open("transport"))

    first.send("raft-node", PeerMessages([2], [Lane.CONTROL], [b"early"]))

    run(pair, lambda: first.slot(TransportMetric.DROPPED) == 1)


def test_joining_member_accepts_peers_before_its_database_lists_them(
    pair: Pair, members: list[Member]
) -> None:
    first, joiner = pair
    peers = tuple(PeerMember(member.id, member.name, member.peer_urls) for member in members)
    joiner.bootstrap([])
    first.bootstrap(members)
    write_join_info(joiner.directory, JoinInfo(joiner.member_id, CLUSTER, peers))
    run(pair, lambda: all(node.slot(TransportState.active_peers) == 1 for node in pair))

    first.send("raft-node", PeerMessages([2], [Lane.APPEND], [b"entries"]))
    run(pair, lambda: payloads(joiner, "raft-node"))

    assert payloads(joiner, "raft-node") == [(1, Lane.APPEND, b"entries")]
    assert not joiner.slot(TransportMetric.REJECTED + Reason.SENDER)


def test_lost_and_unreachable_peer_is_reported_to_the_raft_node(
    pair: Pair, members: list[Member]
) -> None:
    connect(pair, members)
    first, second = pair
    second.control.ask("stop", TIMEOUT_SECONDS)

    neighbour = first.neighbours["raft-node"]
    run(pair, lambda: any(message.lost == [2] for message in neighbour.of(PeerLinks)))
    run(pair, lambda: any(message.unreachable == [2] for message in neighbour.of(PeerLinks)))
    run(pair, lambda: first.slot(TransportState.active_peers) == 0)

    assert first.slot(TransportMetric.PEERS + PeerMetric.DISCONNECTED) == 1
    assert sum(message.lost == [2] for message in neighbour.of(PeerLinks)) == 1


def test_removed_member_is_rejected_once_the_removal_is_applied(
    pair: Pair, members: list[Member]
) -> None:
    connect(pair, members)
    first, second = pair

    first.send("raft-node", PeersChanged(first.change("remove", members[1])))
    run(pair, lambda: first.slot(TransportMetric.PEERS + PeerMetric.ID) == 0)
    second.send("raft-node", PeerMessages([1], [Lane.CONTROL], [b"elect me"]))

    run(pair, lambda: first.slot(TransportMetric.REJECTED + Reason.SENDER))
    assert payloads(first, "raft-node") == []


def test_cut_and_mend_work_only_with_faults_enabled(pair: Pair, members: list[Member]) -> None:
    connect(pair, members)
    first, second = pair

    refused = second.control.ask("cut", TIMEOUT_SECONDS)
    cut = first.control.ask("cut", TIMEOUT_SECONDS, peer="m2", direction="out")
    run(pair, lambda: second.slot(TransportState.active_peers) == 0)
    mended = first.control.ask("mend", TIMEOUT_SECONDS)
    run(pair, lambda: second.slot(TransportState.active_peers) == 1)

    assert "--enable-faults" in refused["error"]
    assert cut == mended == {"peers": ["2"]}
    assert "no peer" in first.control.ask("cut", TIMEOUT_SECONDS, peer="m7")["error"]


def test_cut_expires_and_lasts_at_most_an_hour(
    pair: Pair, members: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trouped.actors.runtime.faults.FOR_SECONDS", 1.6)
    connect(pair, members)
    first, second = pair
    lost = TransportMetric.PEERS + PeerMetric.DISCONNECTED

    first.control.ask("cut", TIMEOUT_SECONDS)
    run(pair, lambda: second.slot(lost) == 1)
    run(pair, lambda: second.slot(TransportState.active_peers) == 1)

    for seconds in (0, -1, 4000):
        request: dict[str, Any] = {"for": seconds}
        answer = first.control.ask("cut", TIMEOUT_SECONDS, **request)
        assert f"not {seconds} s" in answer["error"]
    assert "ratio must be" in first.control.ask("drop", TIMEOUT_SECONDS, ratio=-1)["error"]


@pytest.mark.usefixtures("fast_health_warnings")
def test_unresponsive_peers_are_logged_periodically(
    pair: Pair, members: list[Member], capfd: pytest.CaptureFixture[str]
) -> None:
    text = ""
    pair[0].bootstrap(members)  # the second member never starts listening
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while text.count("prober detected unhealthy status") < 2:
        assert time.monotonic() < deadline, text
        time.sleep(0.05)
        text += capfd.readouterr().err
    lines = [json.loads(line) for line in text.splitlines() if "prober" in line]

    assert lines[0]["remote-peer-id"] == "2"
    assert f"127.0.0.1:{members[1].peer_urls[0].rpartition(':')[2]}" in lines[0]["error"]
