"""Counts the work that one request costs three members: bytecodes, peer messages and iterations.

    python -m benchmarks.costs.rounds [put] [update] [get] [--functions 30]

One client sends one request at a time, to each member in turn, as etcd's Go client does. Unlike
timings, these counts hardly depend on the machine, so they show the effect of a small change.
"""

from __future__ import annotations

import argparse
import itertools
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import grpc

from benchmarks.costs import counted_member
from benchmarks.report import page, tables
from benchmarks.servers.clusters import Cluster, clusters
from benchmarks.servers.members import Server
from trouped.actors.raft_node.batching.client_activity import SUBSCRIPTION_SECONDS
from trouped.etcdpb import rpc_pb2
from trouped.transport.local.control import ControlClient
from trouped.transport.local.run_directory import find_run_directory

SLOWDOWN: Final = 30.0
"""The factor by which the members' clocks slow down: more than counting slows their work."""
WARM_UP_REQUESTS: Final = 45
"""Enough for the leader to forget the response times that it measured before the clock slowed."""
ACTORS: Final = ("raft-node", "applier", "gateway")
Tally = Counter[tuple[str, str]]
"""Counts by kind of actor and by function."""


@dataclass(frozen=True, slots=True)
class Work:
    """The calls and bytecodes that a number of requests cost the cluster."""

    requests: int
    calls: Tally
    bytecodes: Tally

    def bytecodes_of(self, actor: str = "") -> float:
        """Return the bytecodes per request of one kind of actor, or of all."""
        total = sum(n for (kind, _), n in self.bytecodes.items() if actor in ("", kind))
        return total / self.requests

    @property
    def peer_messages(self) -> float:
        """The Raft messages between members per request."""
        return self.calls["raft-node", "codec.py encode_peer"] / self.requests

    @property
    def iterations(self) -> float:
        """The loop iterations of all raft nodes per request."""
        return self.calls["raft-node", "actor.py RaftNode.flush"] / self.requests


class Client:
    """Sends each request to the next member, over connections that stay open."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._channels = [
            stack.enter_context(grpc.insecure_channel(node.endpoint)) for node in cluster.nodes
        ]
        self._next = itertools.cycle(self._channels)
        self._revision = 0

    def _call(self, method: str, request: bytes) -> bytes:
        return next(self._next).unary_unary(f"/etcdserverpb.KV/{method}")(request, timeout=60)

    def put(self) -> None:
        """Put 256 bytes."""
        self._call("Put", rpc_pb2.PutRequest(key=b"small", value=bytes(256)).SerializeToString())

    def get(self) -> None:
        """Read one key linearizably."""
        self._call("Range", rpc_pb2.RangeRequest(key=b"small").SerializeToString())

    def update(self) -> None:
        """Compare a key's revision and put 4 KB, as a Kubernetes API server does."""
        txn = rpc_pb2.TxnRequest()
        txn.compare.add(key=b"pod", target=rpc_pb2.Compare.MOD, mod_revision=self._revision)
        txn.success.add(request_put=rpc_pb2.PutRequest(key=b"pod", value=bytes(4096)))
        txn.failure.add(request_range=rpc_pb2.RangeRequest(key=b"pod"))
        response = rpc_pb2.TxnResponse.FromString(self._call("Txn", txn.SerializeToString()))
        assert response.succeeded
        self._revision = response.header.revision

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the updated key at a follower, with previous values."""
        create = rpc_pb2.WatchCreateRequest(key=b"pod", prev_kv=True)
        request = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
        watch = self._channels[-1].stream_stream("/etcdserverpb.Watch/Watch")(iter([request]))
        next(watch)
        try:
            yield
        finally:
            watch.cancel()


def _totals(cluster: Cluster) -> tuple[Tally, Tally]:
    """Return the calls and the bytecodes that the cluster's actors have executed so far."""
    calls: Tally = Counter()
    bytecodes: Tally = Counter()
    for node, actor in itertools.product(cluster.nodes, ACTORS):
        run_dir = find_run_directory(str(node.folder / "data"), {})
        for path in run_dir.glob(f"{actor}*.ctl"):
            with closing(ControlClient(path)) as control:
                for file, function, called, executed in control.ask("counts", 30.0)["counts"]:
                    calls[actor, f"{Path(file).name} {function}"] += called
                    bytecodes[actor, f"{Path(file).name} {function}"] += executed
    return calls, bytecodes


def _count(cluster: Cluster, request: Callable[[], None], requests: int) -> Work:
    for _ in range(WARM_UP_REQUESTS):
        request()
    calls, bytecodes = _totals(cluster)
    for _ in range(requests):
        request()
    calls_after, bytecodes_after = _totals(cluster)
    return Work(requests, calls_after - calls, bytecodes_after - bytecodes)


def measure(loads: list[str], requests: int) -> dict[str, Work]:
    """Start three counting members, and return the work of each load."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        switch, program = directory / "switch", directory / "trouped"
        switch.write_bytes(counted_member.SWITCH.pack(0.0, SLOWDOWN))
        script = f'exec "{sys.executable}" -P "{counted_member.__file__}" "{switch}" "$@"'
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o700)
        (cluster,) = stack.enter_context(clusters([Server("trouped", program)], 3))
        for node in cluster.nodes:
            stack.callback(node.kill)  # a graceful stop would take long on the slow clock
        leader = cluster.find_leader()
        cluster.nodes.sort(key=lambda node: node is not leader)
        client = Client(cluster, stack)
        # A member reads while it starts, and the leader then keeps it up to date for a while. On
        # the slow clock, what is left of that time would last for the whole measurement.
        time.sleep(3 * SUBSCRIPTION_SECONDS)
        with switch.open("r+b") as file:
            file.write(counted_member.SWITCH.pack(time.monotonic(), SLOWDOWN))
        works = {}
        for load in loads:
            with client.watching() if load == "update" else ExitStack():
                works[load] = _count(cluster, getattr(client, load), requests)
        return works


def main() -> None:
    """Print the counts. With the default loads, also fill their table in docs/benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("loads", nargs="*", help="put, update or get (default: all three)")
    parser.add_argument("--requests", type=int, default=90)
    parser.add_argument("--functions", type=int, default=0, help="list the costliest functions")
    arguments = parser.parse_args()
    known = ["put", "update", "get"]  # a read keeps a follower up to date, so reads come last
    if unknown := set(arguments.loads) - set(known):
        parser.error(f"unknown load {unknown.pop()!r}; choose from {', '.join(known)}")
    works = measure(
        [load for load in known if load in (arguments.loads or known)], arguments.requests
    )
    rows = []
    for load, work in works.items():
        cells = [f"{round(work.bytecodes_of(actor), -2):,.0f}" for actor in ("", *ACTORS)]
        cells += [f"{work.peer_messages:.1f}", f"{work.iterations:.1f}"]
        rows.append([load, *cells])
    table = tables.table(["per request", "bytecodes", *ACTORS, "peer messages", "iterations"], rows)
    print(table)
    if not (arguments.loads or arguments.functions):
        page.publish("rounds", {}, table)
    for load, work in works.items():
        for (actor, function), count in work.bytecodes.most_common(arguments.functions):
            calls = work.calls[actor, function] / work.requests
            print(f"{load} {actor} {count / work.requests:.0f} in {calls:.1f} calls: {function}")


if __name__ == "__main__":
    main()
