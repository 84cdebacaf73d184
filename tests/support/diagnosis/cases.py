"""The faults of the diagnosis test.

A case is a generator. It starts a cluster, causes the fault, and yields the name of the member that
the first finding must blame ("" for the whole cluster) and words that its cause must have. When it
is resumed, it repairs the fault.
"""

import json
import os
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Final, NamedTuple

import grpc
import pytest

from tests.compat.upgrade.releases import LATEST
from tests.support import netns, volumes
from tests.support.certificates import Authority
from tests.support.cgroups import new_cgroup
from tests.support.diagnosis import limits, links
from tests.support.diagnosis.host_names import NamedNetwork
from tests.support.diagnosis.lab import Lab
from tests.support.diagnosis.syscalls import delayed, failing
from tests.support.migration.clusters import Target
from tests.support.observe.cluster import repeating
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.faults import injector
from trouped.observe.health.findings import Kind
from trouped.pytest_trouped.cluster import PEER_PORT_INSIDE, Cluster, ClusterMember
from trouped.pytest_trouped.member import free_port, freeze_all, signal_all
from trouped.transport.local.cgroup import Cgroup

MIB: Final = 1 << 20
SYNCS: Final = "fsync,fdatasync"
EITHER: Final = "warning or critical"
"""The severity of a fault under which requests are slow, and may or may not time out."""
Steps = Iterator[tuple[str, str]]


class Case(NamedTuple):
    """A fault, and the finding that it must cause."""

    fault: str
    kind: Kind
    severity: str
    steps: Callable[[Lab], Steps]


CASES: Final[dict[str, Case]] = {}


def case(fault: str, kind: Kind, severity: str = "warning") -> Callable[..., None]:
    def register(steps: Callable[[Lab], Steps]) -> None:
        CASES[steps.__name__] = Case(fault, kind, severity, steps)

    return register


def member_id(cluster: Cluster, member: ClusterMember) -> int:
    return int(cluster.status(member).header.member_id)


def alarm(cluster: Cluster, member: ClusterMember, kind: int, action: int) -> None:
    request = pb.AlarmRequest(action=action, memberID=member_id(cluster, member), alarm=kind)
    cluster.client(member).call(request, pb.AlarmResponse)


def fill(cluster: Cluster, size: int) -> None:
    """Put that many bytes, as far as they are accepted."""
    for number in range(size // 100_000):
        request = pb.PutRequest(key=b"/filler/%d" % number, value=bytes(100_000))
        cluster.client(cluster.members[0]).answer(request)


def empty(cluster: Cluster) -> None:
    client = cluster.client(cluster.members[0])
    request = pb.DeleteRangeRequest(key=b"/filler/", range_end=b"/filler0")
    revision = client.call(request, pb.DeleteRangeResponse).header.revision
    client.call(pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse, 60)


# --- members and actors ---------------------------------------------------------------------------


@case("`kill -9` of a follower", Kind.MEMBER_UNREACHABLE)
def killed_follower(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    victim.kill()
    yield victim.name, "does not answer"
    victim.start()


@case("`SIGSTOP` of all the leader's processes", Kind.MEMBER_UNREACHABLE)
def frozen_leader(lab: Lab) -> Steps:
    cluster = lab.cluster()
    with cluster.frozen(victim := cluster.leader()):
        yield victim.name, "does not answer"


@case("`kill -9` of two members", Kind.NO_QUORUM, "critical")
def two_killed(lab: Lab) -> Steps:
    cluster = lab.cluster()
    for member in cluster.members[1:]:
        member.kill()
    yield "", "m2 (unreachable) and m3 (unreachable)"
    cluster.spawn()


def kept_frozen(victim: ClusterMember, actor: str) -> Steps:
    """Freeze the actor's successors too, because the watchdog replaces it after 4 s."""
    with repeating(lambda: freeze_all([victim.actor(actor)]), 0.2):
        yield victim.name, actor
    signal_all([victim.actor(actor)], signal.SIGCONT)


def frozen_actor(actor: str, severity: str, *, of_leader: bool) -> None:
    def steps(lab: Lab) -> Steps:
        cluster = lab.cluster()
        yield from kept_frozen(cluster.leader() if of_leader else cluster.followers()[0], actor)

    steps.__name__ = f"frozen_{actor.replace('-', '_')}"
    whose = "the leader's" if of_leader else "a follower's"
    case(f"`SIGSTOP` of {whose} {actor}", Kind.ACTOR_FROZEN, severity)(steps)


frozen_actor("applier", "critical", of_leader=True)
frozen_actor("raft-node", "critical", of_leader=False)
frozen_actor("lessor", "warning", of_leader=True)
frozen_actor("transport", "warning", of_leader=False)


@case("`SIGSTOP` of a member's only gateway", Kind.ACTOR_FROZEN, "critical")
def frozen_gateway(lab: Lab) -> Steps:
    cluster = lab.cluster(flags=["--gateways=1"])
    lab.endpoints = cluster.endpoints[:1]
    yield from kept_frozen(cluster.members[2], "gateway-0")


@case("`SIGSTOP` of a supervisor", Kind.ACTOR_FROZEN)
def frozen_supervisor(lab: Lab) -> Steps:
    victim = lab.cluster().members[1]
    freeze_all([victim.pid])
    yield "m2", "supervisor"
    signal_all([victim.pid], signal.SIGCONT)


@case("all the leader's processes stop for 2.5 s of every 5.5 s", Kind.ACTOR_FROZEN, EITHER)
def pausing_member(lab: Lab) -> Steps:
    cluster = lab.cluster()
    victim = cluster.leader()

    def pause() -> None:
        with cluster.frozen(victim):
            time.sleep(2.5)

    with repeating(pause, 3.0):
        yield victim.name, "was paused"


@case("`kill -9` of a compactor every second", Kind.ACTOR_RESTARTED)
def restarting_actor(lab: Lab) -> Steps:
    cluster = lab.cluster()
    with repeating(lambda: cluster.kill_actor(cluster.members[2], "compactor"), 1.0):
        yield "m3", "compactor"


@case("a crash loop: `kill -9` of a member after each start", Kind.CRASH_LOOP)
def crash_loop(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with repeating(victim.restart, 0.5):
        yield victim.name, "has exited"


@case("a member's lessor crashes at every start", Kind.CRASH_LOOP)
def crashing_actor(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with failing(victim.actor("zygote"), "bind", "EADDRNOTAVAIL"):
        os.kill(victim.actor("lessor"), signal.SIGKILL)
        yield victim.name, "Cannot assign requested address"
    victim.restart()


@case("a member's run directory is deleted", Kind.RUN_DIRECTORY_LOST)
def deleted_run_directory(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    shutil.rmtree(victim.view.run_dir)
    yield victim.name, "run directory"
    victim.restart()


@case("a member loses its data, and founds its own cluster", Kind.SPLIT_BRAIN, "critical")
def split_brain(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    victim.flags += [
        f"--data-dir={lab.folder}/empty",
        f"--initial-cluster={victim.name}={victim.peer_url}",
    ]
    victim.restart()
    yield victim.name, "cluster IDs"
    del victim.flags[-2:]
    victim.restart()


@case("the applier's writes hang (strace)", Kind.ACTOR_STUCK, "critical")
def hung_applier(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with delayed(victim.actor("applier"), "pwrite64", 60):
        yield victim.name, "applier"


@case("the applier's wake-ups take 0.2 s (strace)", Kind.ACTOR_SLOW)
def backlog(lab: Lab) -> Steps:
    victim = lab.cluster(1).members[0]
    applier = victim.actor("applier")
    # Not `poll`: ZeroMQ calls it for each message, so a batch would exceed the watchdog's limit.
    with delayed(applier, "epoll_wait", 0.2):
        yield "m1", "applier"
    assert victim.actor("applier") == applier, "a restart has ended the fault"


@case("a CPU limit of 0.1 cores", Kind.CPU_THROTTLED)
def throttled(lab: Lab) -> Steps:
    group = lab.enter_context(new_cgroup(cores=2.0))
    victim = lab.cluster().followers()[0]
    group.adopt(victim.pid)
    group.limit_cpu(0.1)
    yield victim.name, "CPU limit"
    group.limit_cpu(0)


@case("a memory limit 8 % above what a member uses", Kind.MEMORY_LOW)
def little_memory(lab: Lab) -> Steps:
    group = lab.enter_context(new_cgroup(memory_bytes=2048 * MIB))
    cluster = Cluster(lab.folder, flags=["--enable-faults"])
    victim = cluster.members[1]
    victim.binary = group.launcher(lab.folder, victim.binary)
    lab.start(cluster)
    cgroup = Cgroup(victim.pid)
    full = cgroup.read().memory_used_bytes + 700 * MIB
    victim.faults.hog("compactor", 700 * MIB, 60)
    eventually(lambda: cgroup.read().memory_used_bytes > full - 10 * MIB, "memory is used")
    group.limit_memory(round(1.08 * full))
    yield "m2", "memory limit"
    group.limit_memory(0)
    victim.faults.heal()


@case("an actor allocates more than the memory limit", Kind.OUT_OF_MEMORY)
def out_of_memory(lab: Lab) -> Steps:
    group = lab.enter_context(new_cgroup(memory_bytes=400 * MIB))
    cluster = Cluster(lab.folder, flags=["--enable-faults"])
    victim = cluster.members[1]
    victim.binary = group.launcher(lab.folder, victim.binary)
    lab.start(cluster)
    victim.faults.hog("gateway-1", 600 * MIB, 60)
    yield "m2", "memory"
    victim.faults.heal()


# --- disks and data -------------------------------------------------------------------------------


@case("the leader's `fdatasync` hangs (strace)", Kind.DISK_HUNG, "critical")
def hung_disk(lab: Lab) -> Steps:
    victim = lab.cluster().leader()
    # The zygote is traced too, so that the disk also hangs for a restarted raft node.
    with delayed(victim.actor("zygote"), SYNCS, 60), delayed(victim.actor("raft-node"), SYNCS, 60):
        yield victim.name, "Raft log sync"


@case("a follower's `fdatasync` takes 200 ms (strace)", Kind.DISK_SLOW)
def slow_disk(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with delayed(victim.actor("raft-node"), SYNCS, 0.2):
        yield victim.name, "Raft log syncs"


@case("every 30th `fdatasync` of a follower takes 0.9 s (strace)", Kind.DISK_SLOW)
def sync_spikes(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with delayed(victim.actor("raft-node"), SYNCS, 0.9, every=30):
        yield victim.name, "Raft log syncs"


@case("a follower's `fdatasync` fails with EIO (strace)", Kind.DISK_ERRORS)
def io_errors(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    with failing(victim.actor("raft-node"), SYNCS, "EIO"):
        yield victim.name, "Input/output error"
    victim.restart()


@case("a file size limit of 1 MiB", Kind.DISK_ERRORS)
def file_size_limit(lab: Lab) -> Steps:
    cluster = lab.cluster()
    victim = cluster.members[1]
    with limits.file_size(victim.pid, MIB):
        fill(cluster, 2 * MIB)
        yield "m2", f"file size limit is {MIB} bytes"
    victim.restart()


def on_tmpfs(lab: Lab, size: int) -> ClusterMember:
    volume = lab.enter_context(volumes.tmpfs(lab.folder / "volume", size))
    cluster = Cluster(lab.folder)
    cluster.members[1].data_dir = volume / "m2.etcd"
    return lab.start(cluster).members[1]


@case("another file fills a member's tmpfs", Kind.DISK_FULL, "critical")
def full_disk(lab: Lab) -> Steps:
    other = on_tmpfs(lab, 256 * MIB).data_dir.with_name("other")
    volumes.fill(other)
    yield "m2", "disk is full"
    other.unlink()


@case("another file leaves 20 MiB of it", Kind.DISK_FILLING)
def nearly_full_disk(lab: Lab) -> Steps:
    other = on_tmpfs(lab, 256 * MIB).data_dir.with_name("other")
    with other.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(other.parent).free - 20 * MIB)
    yield "m2", "free"
    other.unlink()


@case("the tmpfs has no inodes left", Kind.DISK_FULL, "critical")
def no_inodes(lab: Lab) -> Steps:
    volume = on_tmpfs(lab, 256 * MIB).data_dir.parent
    volumes.leave_inodes(volume, 3)
    yield "m2", "inodes free"
    volumes.leave_inodes(volume, 1000)


@case("another file fills the volume of `--wal-dir`", Kind.DISK_FULL, "critical")
def full_wal_volume(lab: Lab) -> Steps:
    volume = lab.enter_context(volumes.tmpfs(lab.folder / "volume", 128 * MIB))
    cluster = Cluster(lab.folder)
    cluster.members[1].flags.append(f"--wal-dir={volume}/wal")
    lab.start(cluster)
    volumes.fill(volume / "other")
    fill(cluster, 20 * MIB)
    yield "m2", f"--wal-dir {volume}/wal"
    (volume / "other").unlink()


@case("puts exceed the quota", Kind.QUOTA_EXCEEDED, "critical")
def quota_exceeded(lab: Lab) -> Steps:
    cluster = lab.cluster(1, [f"--quota-backend-bytes={4 * MIB}"])
    fill(cluster, 6 * MIB)
    yield "m1", "NOSPACE"
    empty(cluster)
    alarm(cluster, cluster.members[0], pb.NOSPACE, pb.AlarmRequest.DEACTIVATE)


@case("puts fill 85 % of the quota", Kind.QUOTA_NEAR)
def quota_near(lab: Lab) -> Steps:
    cluster = lab.cluster(1, [f"--quota-backend-bytes={16 * MIB}"])
    fill(cluster, round(0.83 * 16 * MIB))
    yield "m1", "of its quota"
    empty(cluster)


@case("a CORRUPT alarm", Kind.CORRUPT, "critical")
def corrupt(lab: Lab) -> Steps:
    cluster = lab.cluster()
    alarm(cluster, cluster.members[2], pb.CORRUPT, pb.AlarmRequest.ACTIVATE)
    yield "m3", "CORRUPT"
    alarm(cluster, cluster.members[2], pb.CORRUPT, pb.AlarmRequest.DEACTIVATE)


def with_backup(lab: Lab) -> ClusterMember:
    member = lab.cluster(1, [f"--backup-url=file://{lab.folder}/backup"]).members[0]
    eventually(lambda: "archived a snapshot" in member.log, "a first snapshot")
    return member


@case("a file replaces the backup's directory", Kind.BACKUP_FAILING)
def failing_backup(lab: Lab) -> Steps:
    with_backup(lab)
    directory = lab.folder / "backup"
    moved = directory.rename(lab.folder / "moved")
    directory.touch()
    yield "m1", "not a directory"
    directory.unlink()
    moved.rename(directory)


@case("the backup's `link` calls hang (strace)", Kind.BACKUP_STALE)
def hung_backup(lab: Lab) -> Steps:
    with delayed(with_backup(lab).actor("archiver"), "link,linkat", 60):
        yield "m1", "last up to date"


@case("`kill -9` of a migration's source", Kind.MIGRATION_BROKEN, "critical")
def lost_source(lab: Lab) -> Steps:
    source = lab.enter_context(Cluster(lab.folder / "source", 1))
    lab.start(Target(lab.folder, source))
    source.members[0].kill()
    yield "m1", "cannot follow"
    source.members[0].start()


# --- networks and clocks --------------------------------------------------------------------------


@case("iptables cuts the link between the followers", Kind.LINK_DOWN)
def cut_link(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    one, other = cluster.followers()
    network.cut(*map(cluster.members.index, (one, other)))
    yield one.name, f"{one.name} and {other.name}"
    network.heal()


@case("iptables blocks a follower's connections to the other", Kind.LINK_ONE_WAY)
def one_way_link(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    one, other = cluster.followers()
    rule = "-p", "tcp", "--dport", str(other.peer_port)
    network.drop(*map(cluster.members.index, (other, one)), matching=rule)
    yield one.name, other.name
    network.heal()


@case("iptables cuts the leader off", Kind.MEMBER_ISOLATED, "critical")
def isolated_member(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    victim = cluster.leader()
    others = tuple(map(cluster.members.index, cluster.others(victim)))
    network.split((cluster.members.index(victim),), others)
    yield victim.name, "cannot reach"
    network.heal()


@case("iptables drops large packets to a follower", Kind.LINK_LOSSY, "critical")
def dropped_large_packets(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    leader, victim = cluster.leader(), cluster.followers()[0]
    rule = "-m", "length", "--length", "1000:"
    network.drop(*map(cluster.members.index, (victim, leader)), matching=rule)
    cluster.client(leader).put(b"large", bytes(20_000))
    yield victim.name, "retransmitted"
    network.heal()


@case("an injected delay of 200 ms on a member's links", Kind.LINK_SLOW)
def slow_links(lab: Lab) -> Steps:
    cluster = lab.cluster(flags=["--enable-faults"])
    victim = cluster.followers()[1]
    for peer in cluster.others(victim):
        injector.inject(victim.view, "delay", peer.name, ms=200, **{"for": 60})
    yield victim.name, "round trip"
    victim.faults.heal()


@case("a follower's links lose 20 % of their packets", Kind.LINK_LOSSY, EITHER)
def packet_loss(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    victim = cluster.followers()[1]
    with links.lossy(network, cluster.members.index(victim), 0.2):
        yield victim.name, "retransmitted"


@case("a follower's links carry 1 Mbit/s, and are saturated", Kind.LINK_LOSSY, EITHER)
def narrow_link(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    client, victim = cluster.client(cluster.leader()), cluster.followers()[1]
    request = pb.PutRequest(key=b"large", value=bytes(30_000))
    with (
        links.slow(network, cluster.members.index(victim), bits_per_second=1e6),
        repeating(lambda: client.answer(request), 0.2),
    ):
        yield victim.name, "retransmitted"


@case("a follower's links are down for 2 s of every 4 s", Kind.LINK_FLAPPING)
def flapping_link(lab: Lab) -> Steps:
    cluster, network = lab.networked()
    victim = cluster.followers()[1]
    with links.flapping(network, cluster.members.index(victim), 2, 2):
        yield victim.name, "failed and recovered"


@case("a member restarts without DNS", Kind.MEMBER_ISOLATED, "critical")
def no_dns(lab: Lab) -> Steps:
    if reason := netns.unavailable():
        pytest.skip(reason)
    network = NamedNetwork(lab.enter_context(netns.Network(3)), lab.folder)
    urls = {name: f"http://{name}.test:{PEER_PORT_INSIDE}" for name in ("m1", "m2", "m3")}
    listed = ",".join(map("=".join, urls.items()))
    cluster = Cluster(lab.folder, flags=[f"--initial-cluster={listed}"], network=network)
    for member in cluster.members:
        member.flags.append(f"--initial-advertise-peer-urls={urls[member.name]}")
    victim = lab.start(cluster).members[2]
    victim.kill()
    network.set_resolving(2, False)
    victim.spawn()
    yield "m3", "name resolution"
    network.set_resolving(2, True)


@case("a member restarts at another peer address", Kind.MEMBER_ISOLATED, "critical")
def moved_member(lab: Lab) -> Steps:
    cluster = lab.cluster()
    client, victim = cluster.client(cluster.leader()), cluster.followers()[0]
    victim_id = member_id(cluster, victim)
    victim.kill()
    victim.peer_port = free_port()
    victim.spawn()
    yield victim.name, "Connection refused"
    request = pb.MemberUpdateRequest(ID=victim_id, peerURLs=[victim.peer_url])
    client.call(request, pb.MemberUpdateResponse)


@case("a member's clock jumps 90 s ahead (`LD_PRELOAD`)", Kind.CLOCK_DIFFERS)
def wrong_clock(lab: Lab) -> Steps:
    switch = lab.folder / "ahead"
    shifted = lab.shifted_clock(switch)
    lab.cluster(environ=lambda number: shifted if number == 0 else {})
    switch.touch()
    yield "m1", "ahead"
    switch.unlink()


@case("four leadership transfers", Kind.LEADER_CHANGES)
def leader_changes(lab: Lab) -> Steps:
    cluster = lab.cluster()
    for _ in range(4):
        time.sleep(1.5)  # members look at the term once a second
        request = pb.MoveLeaderRequest(targetID=member_id(cluster, cluster.followers()[0]))
        cluster.client(cluster.leader()).call(request, pb.MoveLeaderResponse)
    yield "", "leader elections"


# --- clients --------------------------------------------------------------------------------------


@case("a client sends requests that are too large", Kind.REQUESTS_FAILING)
def failing_requests(lab: Lab) -> Steps:
    cluster = lab.cluster()
    client, request = cluster.client(cluster.members[1]), pb.PutRequest(key=bytes(3 * MIB))
    with repeating(lambda: client.answer(request), 0.3):
        yield "m2", '127.0.0.1 got "grpc: received message larger than max"'


@case("a watcher's client stops reading", Kind.WATCHERS_SLOW)
def slow_watcher(lab: Lab) -> Steps:
    cluster = lab.cluster()
    victim = cluster.members[2]
    with closing(HTTPConnection(victim.endpoint)) as link:
        request = {"create_request": {"key": "AA==", "range_end": "AA=="}}
        link.request("POST", "/v3/watch", json.dumps(request))
        assert b"created" in link.getresponse().readline()
        fill(cluster, 30 * MIB)
        yield "m3", "127.0.0.1"


@case("one of two clients floods a member", Kind.CLIENT_DOMINATES, "info")
def dominating_client(lab: Lab) -> Steps:
    victim = lab.cluster().members[1]
    body = '{"key": "YQ==", "serializable": true}'
    request = f"POST /v3/kv/range HTTP/1.1\r\nHost: m2\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    address = victim.host, victim.client_port
    with socket.create_connection(address, 30, ("127.0.0.2", 0)) as link:

        def read_many() -> None:
            link.sendall(request.encode() * 50)
            received = b""
            while received.count(b"200 OK") < 50:
                received += (data := link.recv(1 << 16))
                assert data

        with repeating(read_many, 0.02):
            yield "m2", "127.0.0.2"


@case("a client has leaked 40,000 watchers", Kind.CLIENT_DOMINATES, "info")
def leaked_watchers(lab: Lab) -> Steps:
    requests = [pb.WatchRequest(create_request={"key": b"/leak/%d" % n}) for n in range(40_000)]
    with grpc.insecure_channel(lab.cluster().members[1].endpoint) as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        responses = watch(request.SerializeToString() for request in requests)
        for _ in requests:
            next(responses)
        yield "m2", "127.0.0.1 holds 40,0"


# --- configuration --------------------------------------------------------------------------------


def with_peer_tls(lab: Lab) -> tuple[Cluster, Authority]:
    authority, cluster = Authority(lab.folder / "tls", days=365), Cluster(lab.folder)
    for member in cluster.members:
        pair = authority.issue(member.name, days=365)
        member.flags += [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
        member.flags.append(f"--peer-trusted-ca-file={authority.path}")
    return lab.start(cluster), authority


def with_certificate_for(lab: Lab, days: float) -> Steps:
    _, authority = with_peer_tls(lab)
    authority.issue("m2", days=days)
    yield "m2", "expires in" if days > 0 else "expired"
    authority.issue("m2", days=365)


@case("a certificate has ten days left", Kind.CERTIFICATE)
def expiring_certificate(lab: Lab) -> Steps:
    return with_certificate_for(lab, 10)


@case("a certificate has expired", Kind.CERTIFICATE, "critical")
def expired_certificate(lab: Lab) -> Steps:
    return with_certificate_for(lab, -1)


@case("a member restarts with a certificate from the wrong CA", Kind.MEMBER_ISOLATED, "critical")
def wrong_ca(lab: Lab) -> Steps:
    cluster, authority = with_peer_tls(lab)
    cluster.members[1].kill()
    Authority(authority.folder, "other", days=365).issue("m2", days=365)
    cluster.spawn()
    yield "m2", "local issuer certificate"
    authority.issue("m2", days=365)


@case("a member restarts with the wrong SAN", Kind.MEMBER_ISOLATED, "critical")
def wrong_san(lab: Lab) -> Steps:
    cluster, authority = with_peer_tls(lab)
    cluster.members[1].kill()
    authority.issue("m2", hosts=["127.0.0.2"], days=365)
    cluster.spawn()
    yield "m2", "valid for"
    authority.issue("m2", days=365)


@case("a member restarts with another JWT key", Kind.FLAGS_DIFFER)
def other_jwt_key(lab: Lab) -> Steps:
    authority, flag = Authority(lab.folder / "keys"), "--auth-token=jwt,sign-method=ES256,priv-key="
    victim = lab.cluster(flags=[f"{flag}{authority.issue('usual').key}"]).followers()[0]
    victim.flags.append(f"{flag}{authority.issue('other').key}")
    victim.restart()
    yield victim.name, "JWT key"
    victim.flags.pop()
    victim.restart()


@case("a member advertises the wrong client URL", Kind.PROBE_FAILS)
def wrong_client_url(lab: Lab) -> Steps:
    victim, closed = lab.cluster().followers()[0], lab.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{closed.getsockname()[1]}"
    victim.flags.append(f"--advertise-client-urls=http://{address}")
    victim.restart()
    yield victim.name, address
    victim.flags.pop()
    victim.restart()


@case("a member restarts with another quota", Kind.FLAGS_DIFFER)
def other_flag(lab: Lab) -> Steps:
    victim = lab.cluster().followers()[0]
    victim.flags.append(f"--quota-backend-bytes={1 << 30}")
    victim.restart()
    yield victim.name, "--quota-backend-bytes"
    victim.flags.pop()
    victim.restart()


@case("a member restarts with the previous release", Kind.RELEASES_DIFFER)
def other_release(lab: Lab) -> Steps:
    old, victim = lab.released(LATEST), lab.cluster().followers()[0]
    victim.binary, new = old, victim.binary
    victim.restart()
    yield victim.name, LATEST
    victim.binary = new
    victim.restart()


@case("a member is added, and not started", Kind.MEMBER_UNSTARTED)
def unstarted_member(lab: Lab) -> Steps:
    cluster = lab.cluster()
    client = cluster.client(cluster.leader())
    request = pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=True)
    added = []
    eventually(lambda: added.append(client.answer(request)) or added[-1].ok, "a member is added")
    new_id = added[-1].message.member.ID
    yield f"{new_id:x}", "never started"
    client.call(pb.MemberRemoveRequest(ID=new_id), pb.MemberRemoveResponse)


@case("a second process without data has a member's name", Kind.JOINER_WAITING)
def waiting_joiner(lab: Lab) -> Steps:
    cluster = lab.cluster(flags=["--manage-members"])
    original = cluster.followers()[0]
    twin = ClusterMember(lab.folder / "twin", original.name, flags=original.flags)
    twin.client_port, twin.peer_port = free_port(), free_port()
    twin.token, twin.state = original.token, "existing"
    twin.initial_cluster = original.initial_cluster.replace(original.peer_url, twin.peer_url)
    lab.callback(twin.stop)
    twin.spawn()
    yield original.name, "to join"
    twin.stop()


@case("an injected fault slows a lessor", Kind.FAULT_INJECTED)
def injected_fault(lab: Lab) -> Steps:
    victim = lab.cluster(flags=["--enable-faults"]).members[2]
    victim.faults.slow("lessor", 20, 60)
    yield "m3", "slow lessor"
    victim.faults.heal()
