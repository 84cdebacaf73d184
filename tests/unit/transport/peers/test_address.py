"""Peer addresses: URL parsing, background DNS lookups and inherited sockets."""

import socket
import threading
from pathlib import Path

import pytest
import zmq

from tests.support.supervisor.toys import eventually
from trouped.transport.peers import address as peer_address
from trouped.transport.peers.address import (
    RETRY_LOOKUP_SECONDS,
    PeerUrlError,
    Resolver,
    adopt,
    split_url,
)

pytestmark = pytest.mark.thorough


def test_slow_lookups_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    gate = threading.Event()
    asked: list[str] = []

    def look_up(host: str) -> tuple[str, ...]:
        asked.append(host)
        if host == "slow":
            assert gate.wait(10)
        return ("10.0.0.1",)

    monkeypatch.setattr(peer_address, "resolve", look_up)
    resolver = Resolver()
    for second in range(100):
        resolver.refresh("slow", second * RETRY_LOOKUP_SECONDS)
    resolver.refresh("quick", 0.0)
    gate.set()

    eventually(lambda: resolver.find("quick", 0.0) != (), "the quick one is found")
    eventually(lambda: resolver.find("slow", 0.0) != (), "the slow one is found")
    assert sorted(asked) == ["quick", "slow"]  # separate threads, in either order


def test_refresh_finds_a_changed_address(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses = iter(["10.0.0.1", "10.0.0.2"])
    monkeypatch.setattr(peer_address, "resolve", lambda host: (next(addresses),))
    resolver = Resolver()

    resolver.refresh("moved", 0.0)
    eventually(lambda: resolver.find("moved", 0.0) == ("10.0.0.1",), "it is found")

    def moved() -> bool:
        resolver.refresh("moved", 100.0)
        return resolver.find("moved", 100.0) == ("10.0.0.2",)

    eventually(moved, "it is found where it is now")


def test_resolver_cache_and_queue_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    gate = threading.Event()
    asked: list[str] = []

    def look_up(host: str) -> tuple[str, ...]:
        asked.append(host)
        assert gate.wait(10)
        return ("10.0.0.1",)

    monkeypatch.setattr(peer_address, "HOSTS_MAX", 8)
    monkeypatch.setattr(peer_address, "resolve", look_up)
    resolver = Resolver()
    for number in range(100):
        resolver.refresh(f"host{number}", 0.0)
    gate.set()
    eventually(lambda: resolver.find("last", 0.0) != (), "the queue has space again")
    assert len(asked) <= peer_address.THREADS_MAX + 8 + 1  # in flight, queued, and the last

    for number in range(8):
        eventually(lambda host=f"new{number}": resolver.find(host, 0.0) != (), "it is found")

    assert resolver.find("last", 0.0) == ()


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("http://[fe80::1%25eth0]:2380", "fe80::1%eth0"),
        ("http://[fe80::1%eth0]:2380", "fe80::1%eth0"),
        ("https://[fe80::1%25Br-0.7_x]:2380", "fe80::1%Br-0.7_x"),
        (f"http://{'a' * 253}:2380", "a" * 253),
    ],
)
def test_host_is_parsed_with_its_ipv6_zone(url: str, host: str) -> None:
    assert split_url(url) == (host, 2380)


@pytest.mark.parametrize(
    "host", ["[::1%é]", "[::1%25br+0]", "[::1%25]", f"[::1%25{'x' * 16}]", "[::1%25\0]", "a" * 254]
)
def test_invalid_host_is_rejected(host: str) -> None:
    with pytest.raises(PeerUrlError):
        split_url(f"http://{host}:2380")


@pytest.mark.parametrize("scheme", ["unix", "unixs"])
def test_a_socket_url_gives_its_path(scheme: str) -> None:
    assert split_url(f"{scheme}:///run/peer") == ("/run/peer", 0)
    assert split_url(f"{scheme}://peer:2380") == ("./peer:2380", 0)


def test_inherited_unix_socket_is_adopted(tmp_path: Path) -> None:
    path = tmp_path / "peer"
    with (
        zmq.Context() as context,
        context.socket(zmq.PULL) as puller,
        context.socket(zmq.PUSH) as pusher,
        socket.socket(socket.AF_UNIX) as opened,
    ):
        opened.bind(str(path))
        opened.listen()
        adopt(puller, [opened.detach()])

        pusher.connect(f"ipc://{path}")
        pusher.send(b"hello")

        assert puller.poll(5000)
        assert puller.recv() == b"hello"


POD = "m1.db.prod.svc.cluster.local"


@pytest.fixture
def machine(monkeypatch):
    """Sets the full name and the address of m1. Every other name resolves to 10.0.0.1."""

    def configure(full: str, own: str) -> None:
        def getaddrinfo(name, *_, **__):
            canonical, address = (full, own) if name in ("m1", full) else (name, "10.0.0.1")
            if not address:
                raise socket.gaierror
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, canonical, (address, 0))]

        monkeypatch.setattr(socket, "gethostname", lambda: "m1")
        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    return configure


@pytest.mark.parametrize(
    ("host", "own", "expected"),
    [
        pytest.param("m1.db.prod.svc", "10.0.0.2", "10.0.0.2", id="own name"),
        pytest.param("m1.db", "10.0.0.2", "10.0.0.2", id="own short name"),
        pytest.param("m1.db.prod.svc.cluster", "10.0.0.2", "10.0.0.1", id="part of the domain"),
        pytest.param("m2.db.prod.svc", "10.0.0.2", "10.0.0.1", id="peer"),
        pytest.param("m1.db.test.svc", "10.0.0.2", "10.0.0.1", id="another namespace"),
        pytest.param("m1.db.pro", "10.0.0.2", "10.0.0.1", id="part of a label"),
        pytest.param("m1.db.prod.svc", "127.0.1.1", "10.0.0.1", id="loopback"),
        pytest.param("m1.db.prod.svc", "", "10.0.0.1", id="not in the hosts file"),
    ],
)
def test_a_pod_finds_its_own_address_despite_stale_dns(machine, host, own, expected) -> None:
    machine(POD, own)

    assert peer_address.resolve(host) == (expected,)


@pytest.mark.parametrize(
    ("full", "host"),
    [
        ("m1.cluster.example.com", "m1.cluster"),
        ("m1.example.com.au", "m1.example.com"),
        ("m1.cluster.svc.example.com", "m1.cluster"),
    ],
)
def test_a_prefix_of_the_machines_name_may_be_another_host(machine, full, host) -> None:
    machine(full, "10.0.0.2")

    assert peer_address.resolve(host) == ("10.0.0.1",)
