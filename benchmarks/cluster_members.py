"""Starts a cluster of trouped or etcd on loopback, and presents it as one benchmark target.

If a certificate is given, the members use mTLS for both clients and peers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks import procfs
from benchmarks.members import (
    Member,
    MemberError,
    Server,
    folder_for_servers,
    make_certificate,
)
from benchmarks.payloads import frame
from benchmarks.unary import CallError, call, put
from trouped.etcdpb import rpc_pb2

STATUS_PATH: Final = "/etcdserverpb.Maintenance/Status"
LEADER_TIMEOUT: Final = 30.0
_PROBE_PAUSE: Final = 0.05


@dataclass(slots=True)
class Node(Member):
    """One member of a benchmark cluster.

    `peers` is the value of its --initial-cluster flag, which is set once all members have been
    assigned ports.
    """

    name: str = ""
    peers: str = ""

    @property
    def peer_url(self) -> str:
        """The URL at which peers reach this member."""
        return f"http{'s' if self.certificate else ''}://127.0.0.1:{self.peer_port}"

    def command(self) -> list[str]:
        """Return the member's command line. trouped and etcd get the same flags."""
        given = Member.command(self)
        if self.certificate is not None:
            own, key = str(self.certificate), str(self.certificate.with_suffix(".key"))
            given += ["--client-cert-auth", "--trusted-ca-file", own]
            given += ["--peer-client-cert-auth", "--peer-trusted-ca-file", own]
            given += ["--peer-cert-file", own, "--peer-key-file", key]
        given[given.index("--name") + 1] = self.name
        given[given.index("--initial-cluster") + 1] = self.peers
        return [*given, "--initial-cluster-token", self.server.label.replace(" ", "-")]


@dataclass(slots=True)
class Cluster:
    """A cluster of trouped or of etcd, as the target of a benchmark."""

    server: Server
    nodes: list[Node]

    @classmethod
    def of(
        cls,
        server: Server,
        folder: Path,
        size: int,
        certificate: Path | None = None,
    ) -> Cluster:
        """Prepare a cluster with its data under a directory, without starting it."""
        nodes = []
        for number in range(1, size + 1):
            home = folder / f"m{number}"
            home.mkdir(parents=True)
            nodes.append(Node(server, home, certificate=certificate, name=f"m{number}"))
        listed = ",".join(f"{node.name}={node.peer_url}" for node in nodes)
        for node in nodes:
            node.peers = listed
        return cls(server, nodes)

    def start(self) -> None:
        """Start all members and wait for a leader. Raises MemberError."""
        began = [start_soon(node) for node in self.nodes]
        for wait in began:
            wait()
        self.find_leader()

    def stop(self) -> None:
        """Stop all members."""
        for node in self.nodes:
            node.stop()

    def find_leader(self) -> Node:
        """Poll the members until one reports that it is the leader. Raises MemberError."""
        deadline = time.monotonic() + LEADER_TIMEOUT
        while time.monotonic() < deadline:
            for node in self.nodes:
                status = status_of(node.endpoint)
                if status is not None and status.leader == status.header.member_id:
                    return node
            time.sleep(_PROBE_PAUSE)
        raise MemberError(f"the members of {self.server.label} have no leader")

    @property
    def endpoint(self) -> str:
        """The comma-separated endpoints of all members."""
        return ",".join(node.endpoint for node in self.nodes)

    @property
    def tls_endpoint(self) -> str:
        """The comma-separated TLS endpoints of all members."""
        return ",".join(node.tls_endpoint for node in self.nodes)

    @property
    def certificate(self) -> Path | None:
        """The certificate that all members share, if they use TLS."""
        return self.nodes[0].certificate

    def cpu_seconds(self) -> float:
        """Return user and system time of all members since they started."""
        return sum(node.cpu_seconds() for node in self.nodes)

    def pss_bytes(self, field: str = "Pss") -> int:
        """Return the proportional set size of all members; see `procfs.pss_bytes`."""
        return sum(procfs.pss_bytes(node.pid, field) for node in self.nodes)

    def disk_bytes(self) -> int:
        """Return the disk space that the data directories of all members take."""
        total = 0
        for node in self.nodes:
            for path in (node.folder / "data").rglob("*"):
                with suppress(FileNotFoundError):  # the member has just deleted it
                    total += path.stat().st_blocks * 512
        return total


def start_soon(node: Node) -> Callable[[], object]:
    """Start a member's process, and return a function that waits until the member answers.

    That function raises MemberError if the member does not become ready.
    """
    node.spawn()
    return lambda: node.wait(put)


def status_of(endpoint: str) -> rpc_pb2.StatusResponse | None:
    """Return a member's Status response, or None if the call fails."""
    try:
        answer = call(endpoint, STATUS_PATH, frame(b""))
    except (CallError, OSError):
        return None
    return rpc_pb2.StatusResponse.FromString(answer)


@contextmanager
def clusters(
    servers: Sequence[Server],
    size: int,
    parent: Path | None = None,
    *,
    tls: bool = False,
) -> Iterator[list[Cluster]]:
    """Start one cluster for each of `servers`, and yield the list of clusters.

    On exit, the clusters are stopped and their data is deleted. Raises MemberError.
    """
    with folder_for_servers(parent) as folder:
        certificate = make_certificate(folder) if tls else None
        made: list[Cluster] = []
        try:
            for number, server in enumerate(servers):
                home = folder / f"{number}-{server.label.replace(' ', '-')}"
                cluster = Cluster.of(server, home, size, certificate)
                made.append(cluster)
                cluster.start()
            yield made
        finally:
            for cluster in made:
                cluster.stop()
