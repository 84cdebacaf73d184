"""Whole members are killed under load of the v2 API: nothing is lost, done twice or told twice."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.cluster_faults.timing import FAST
from tests.support.member.v2_client import V2Client
from tests.support.member.v2_load import CLIENTS, Queuers, Witness
from tests.support.retry import detect_starvation, retry_if_starved
from tests.support.timing import timing_checks
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import Cluster, ClusterMember

pytestmark = pytest.mark.e2e

ROUNDS_SLOW = int(os.environ.get("TROUPED_V2_ROUNDS", "60"))
BEHIND_MAX = 500  # events: who was away longer than for a thousand can't go on where he was
TTL_SECONDS = 1
LATE_SECONDS = 3.0  # an election, and what the new leader's lessor needs


class Scene:
    """Three members; one queue whose numbers stay, one whose numbers expire, and who watches."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        endpoints = cluster.endpoints
        with V2Client(endpoints[0]) as client:
            index = client.put("/kills", dir=True).index + 1
        self.witnesses = [Witness(endpoint, "/kills", index) for endpoint in endpoints]
        self.lasting = Queuers(endpoints, "/kills/lasting", rests=self._is_behind)
        self.mortal = Queuers(endpoints, "/kills/mortal", TTL_SECONDS, self._is_behind)

    def _is_behind(self) -> bool:
        told = min(witness.index for witness in self.witnesses)
        return max(witness.index for witness in self.witnesses) - told > BEHIND_MAX

    def wait_for(self, more: int) -> None:
        for load in (self.lasting, self.mortal):
            load.wait_for(more)

    def kill(self, victims: Sequence[ClusterMember]) -> None:
        """Kill members while clients write, and have them back."""
        self.wait_for(CLIENTS)
        for victim in victims:
            victim.kill()
        if len(victims) == 1:
            self.wait_for(2 * CLIENTS)
        self.cluster.spawn(victims)
        self.cluster.wait_ready()
        self.wait_for(CLIENTS)
        for witness in self.witnesses:
            witness.wait_for(self.lasting.index)

    def end(self) -> list[Any]:
        """Stop, wait until what is mortal has gone, and return the events: all were told alike."""
        self.lasting.stop()
        self.mortal.stop()
        with V2Client(self.cluster.endpoints[0]) as client:
            self.cluster.wait_for(
                lambda: "nodes" not in client.get("/kills/mortal", quorum=True).node, "all expire"
            )
            client.put("/kills/end", value="")
        first, *others = (witness.all() for witness in self.witnesses)
        assert all(events == first for events in others)
        return first


def check(scene: Scene, events: Sequence[Any]) -> int:
    """Compare what clients were answered with what is there and with what was told.

    Returns by how many seconds the latest expiry was late.
    """
    cluster, lasting, mortal = scene.cluster, scene.lasting, scene.mortal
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

    assert all(_lasting(nodes) == _lasting(listings[0]) for nodes in listings)
    assert len(found) == len(listings[0]), "a number is there twice"
    assert lasting.done.items() <= found.items()
    assert set(found) <= set(lasting.done) | set(lasting.doubtful)
    assert set(mortal.done.values()) <= set(made)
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


def _lasting(nodes: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return nodes without what changes by the second."""
    return [{name: node[name] for name in node if name != "ttl"} for node in nodes]


@pytest.mark.long
@retry_if_starved
def test_killed_members_lose_and_double_nothing(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, flags=[*FAST, "--enable-v2"]) as cluster,
        detect_starvation(cluster.members),
    ):
        scene = Scene(cluster)

        scene.kill([cluster.leader()])
        scene.kill([cluster.followers()[0]])

        late = check(scene, scene.end())
        with timing_checks():
            assert late <= LATE_SECONDS


@pytest.mark.slow
def test_members_are_killed_again_and_again_one_or_all(tmp_path: Path) -> None:
    chance = Random(1)
    with Cluster(tmp_path, flags=[*FAST, "--enable-v2"]) as cluster:
        scene = Scene(cluster)

        for _ in range(ROUNDS_SLOW):
            victims = chance.choice(([cluster.leader()], cluster.followers()[:1], cluster.members))
            scene.kill(victims)

        events = scene.end()
        check(scene, events)
        print(f"{len(events)} events, {len(scene.lasting.done)} numbers")  # noqa: T201
