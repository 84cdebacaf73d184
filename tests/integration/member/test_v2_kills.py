"""Members are killed under v2 load: no write is lost, applied twice or delivered twice."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support import effort
from tests.support.cluster import Cluster
from tests.support.cluster_faults.timing import FAST
from tests.support.figures import Figure
from tests.support.member.v2_client import V2Client
from tests.support.member.v2_load import CLIENTS, QueueWriters, ResumingWatcher
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROUNDS = 20
BEHIND_MAX = 500  # events; a watcher more than 1000 events behind cannot resume
TTL_SECONDS = 1
LATE_SECONDS = 3.0  # an election, plus the new lessor's startup


class Workload:
    """Load on three members: a persistent queue, an expiring queue, and a watcher per member."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        endpoints = cluster.endpoints
        with V2Client(endpoints[0]) as client:
            index = client.put("/kills", dir=True).index + 1
        self.watchers = [ResumingWatcher(endpoint, "/kills", index) for endpoint in endpoints]
        self.persistent = QueueWriters(endpoints, "/kills/lasting")
        self.expiring = QueueWriters(endpoints, "/kills/mortal", TTL_SECONDS)
        self.persistent.paused = self.expiring.paused = self._is_behind

    def _is_behind(self) -> bool:
        """Count the events that the slowest watcher lacks, with the expiries that are to come."""
        slowest = min(self.watchers, key=lambda watcher: watcher.index)
        due = len(self.persistent.done) + 2 * len(self.expiring.done)
        return due - len(slowest.events) > BEHIND_MAX

    def wait_for(self, more: int) -> None:
        for load in (self.persistent, self.expiring):
            load.wait_for(more)

    def kill(self, victims: Sequence[ClusterMember]) -> None:
        """Kill members while clients write, then restart them."""
        self.wait_for(CLIENTS)
        for victim in victims:
            victim.kill()
        if len(victims) == 1:
            self.wait_for(2 * CLIENTS)
        self.cluster.spawn(victims)
        self.cluster.wait_ready()
        self.wait_for(CLIENTS)
        for watcher in self.watchers:
            watcher.wait_for(self.persistent.index)

    def end(self) -> list[Any]:
        """Stop, wait for all expiries, and return the events, which all watchers must agree on."""
        self.persistent.stop()
        self.expiring.stop()
        with V2Client(self.cluster.endpoints[0]) as client:
            self.cluster.wait_for(
                lambda: "nodes" not in client.get("/kills/mortal", quorum=True).node, "all expire"
            )
            client.put("/kills/end", value="")
        first, *others = (watcher.all() for watcher in self.watchers)
        assert all(events == first for events in others)
        return first


def check(workload: Workload, events: Sequence[Any]) -> int:
    """Compare the acknowledged writes with the stored keys and the watch events.

    Returns the largest delay of an expiry, in seconds.
    """
    cluster, persistent, expiring = workload.cluster, workload.persistent, workload.expiring
    cluster.wait_applied()
    listings = []
    for endpoint in cluster.endpoints:
        with V2Client(endpoint) as client:
            listings.append(client.get("/kills/lasting", sorted=True).node["nodes"])
    found = {node["value"]: node["key"] for node in listings[0]}
    made: Counter[str] = Counter()
    expired: Counter[str] = Counter()
    for event in events:
        if event["node"]["key"].startswith("/kills/mortal/"):
            counts = expired if event["action"] == "expire" else made
            counts[event["node"]["key"]] += 1
    late = [-event["prevNode"].get("ttl", 0) for event in events if event["action"] == "expire"]

    assert all(_without_ttls(nodes) == _without_ttls(listings[0]) for nodes in listings)
    assert len(found) == len(listings[0]), "a number is there twice"
    assert persistent.done.items() <= found.items()
    assert set(found) <= set(persistent.done) | set(persistent.doubtful)
    assert set(expiring.done.values()) <= set(made)
    assert made == expired == dict.fromkeys(made, 1)
    assert min(late) >= 0
    indexes = [event["node"]["modifiedIndex"] for event in events]
    assert indexes == sorted(set(indexes))

    def hashes() -> set[int]:
        return {
            cluster.client(member).call(pb.HashRequest(), pb.HashResponse).hash
            for member in cluster.members
        }

    cluster.wait_for(lambda: len(hashes()) == 1, "all hold the same")
    return max(late)


def _without_ttls(nodes: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return nodes without their `ttl` fields, which change every second."""
    return [{name: node[name] for name in node if name != "ttl"} for node in nodes]


def test_killing_members_loses_and_duplicates_no_write(tmp_path: Path, figure: Figure) -> None:
    with Cluster(tmp_path, flags=[*FAST, "--enable-v2"]) as cluster:
        workload = Workload(cluster)

        for _ in range(effort.scaled(ROUNDS)):
            workload.kill([cluster.leader()])
            workload.kill(cluster.followers()[:1])
            workload.kill(cluster.members)

        figure("delay of an expiry, s", check(workload, workload.end()), LATE_SECONDS)
