"""Rolling upgrades and downgrades between released versions and this one, under load."""

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import DEVNULL, Popen

import pytest

from tests.compat.upgrade.releases import PEERS
from tests.compat.upgrade.rolling_upgrade_setup import of_release, peer_tls_flags, start_as
from tests.support.cluster_faults.direct_links import wait_joined
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.links import keyed
from tests.support.cluster_faults.load import Load
from tests.support.cluster_faults.state_hashes import wait_hashes_agree
from tests.support.lease.leases import attach, grant
from tests.support.watch.history import PREFIX, read
from tests.support.watch.resuming import WatcherStreams
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.pytest_trouped.member import distro_binary, trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.long]
KEYS = [PREFIX + b"%02d" % number for number in range(20)]
PAUSE_SECONDS = 0.02
WRITES = 50


@contextmanager
def observed(cluster: Cluster) -> Iterator[Load]:
    """Run writers, readers and watchers against all members, then check their histories."""
    history = History()
    first = cluster.client(cluster.leader()).put(KEYS[0], b"begin")
    history.begin(cluster.client(cluster.leader()))
    with closing(WatcherStreams(cluster.endpoints, seed=1, streams=6)) as watching:
        watching.wait_created()
        with Load(history, cluster.endpoints, pause=PAUSE_SECONDS, keys=KEYS) as load:
            yield load
            load.wait_for(WRITES)
        cluster.wait_applied()
        client = cluster.client(cluster.leader())
        assert client.call(pb.AlarmRequest(), pb.AlarmResponse).alarms == []
        last = history.check(client)
        watching.finish(read(client, first, last), compacted=0)
    events = sum(len(events) for each in watching.watchers for _, events in each.received)
    print(f"\n{history.checked} operations linearizable, {events} events")  # noqa: T201
    assert events > last - first > WRITES
    assert all(each.resumed for each in watching.watchers)
    assert len(cluster.hashes()) == 1
    assert not any("actor crashed" in member.log for member in cluster.members), cluster.log_ends()


@contextmanager
def leased(cluster: Cluster) -> Iterator[None]:
    """Hold a lease that etcdctl renews and one that is left alone, and require that both last."""
    client, leases = cluster.client(cluster.leader()), []
    for ttl in (20, 3600):
        leases.append(grant(client, ttl))
        attach(client, b"leased/%d" % ttl, leases[-1])
    command = [distro_binary("etcdctl"), f"--endpoints={','.join(cluster.endpoints)}"]
    with Popen([*command, "lease", "keep-alive", f"{leases[0]:x}"], stdout=DEVNULL) as holder:
        try:
            yield
        finally:
            holder.kill()
    client = cluster.client(cluster.leader())
    found = client.range(pb.RangeRequest(key=b"leased/", range_end=b"leased0"))
    assert [kv.lease for kv in found.kvs] == leases


def replace(members: Sequence[ClusterMember], binary: str, load: Load) -> None:
    """Stop each member and start it as another version; the others go on taking writes."""
    for member in members:
        load.wait_for(WRITES)
        member.terminate(30)
        load.wait_for(WRITES)
        start_as(member, binary)


@pytest.mark.parametrize(
    "links", ["plaintext", *(pytest.param(one, marks=pytest.mark.slow) for one in ("tls", "keys"))]
)
@pytest.mark.parametrize("version", PEERS)
def test_upgrade_and_downgrade_under_load_lose_nothing(
    released: Callable[[str], str], tmp_path: Path, version: str, links: str
) -> None:
    old = released(version)
    made = Cluster(tmp_path, flags=peer_tls_flags(tmp_path) if links == "tls" else [])
    if links == "keys":
        keyed(made, ["m1", "m2", "m3"])
    with of_release(made, old) as cluster, leased(cluster), observed(cluster) as load:
        replace(cluster.members, trouped_binary(), load)
        wait_hashes_agree(cluster.members)
        if links != "keys":
            wait_joined(cluster)
        if links == "tls":
            assert all(is_refused(member.peer_port) for member in cluster.members)

        replace(cluster.members, old, load)


def is_refused(port: int) -> bool:
    """Send ZeroMQ's plaintext greeting to a peer port; return whether it disconnects."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as plain:
        plain.sendall(b"\xff" + bytes(8) + b"\x7f")
        try:
            return plain.recv(1) == b""
        except ConnectionResetError:
            return True
