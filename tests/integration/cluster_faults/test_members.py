"""The leader is replaced repeatedly under load, without errors at the remaining members.

In each round a new member joins and then the leader is removed. The long variant also kills a
random actor meanwhile. Clients use the members that stay, and the history over all rounds must be
linearizable.
"""

import time
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support import effort, seeds
from tests.support.actors.names import actor_names
from tests.support.cluster import Cluster
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import PATIENT_SECONDS, Load, Probe
from tests.support.cluster_faults.timing import CALM_SECONDS, ELECTION_SECONDS, FAST, milliseconds
from tests.support.figures import Figure
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

CLIENTS = 4
ROUNDS = 60
ACTORS = actor_names(gateways=0)
FLAGS = [*FAST, "--strict-reconfig-check=false", "--snapshot-count=300"]
FLAGS += ["--snapshot-catchup-entries=20"]  # so that late joiners need a snapshot


def is_listed(cluster: Cluster, name: str, through: ClusterMember) -> bool:
    """Return whether a member has published its name."""
    found: Any = cluster.client(through).answer(pb.MemberListRequest(linearizable=True)).message
    return found is not None and name in {member.name for member in found.members}


def replace_leaders(folder: Path, rounds: int, *, kills: bool) -> float:
    """Replace the leader `rounds` times; return the longest pause of writes while one left."""
    chance, history = Random(seeds.FRESH), History()
    joins: list[float] = []
    leaves: list[float] = []
    with Cluster(folder, flags=FLAGS) as cluster:
        history.begin(cluster.client(cluster.leader()))

        def replace_one(number: int) -> None:
            leader = cluster.leader()
            stay = cluster.others(leader)
            endpoints = [member.endpoint for member in stay]
            with (
                Load(
                    history,
                    endpoints,
                    CLIENTS,
                    seed=seeds.FRESH + number,
                    pause=CALM_SECONDS / 2,
                    seconds=PATIENT_SECONDS,
                ) as load,
                Probe(history, endpoints, CALM_SECONDS, PATIENT_SECONDS) as probe,
            ):
                load.wait_for(CLIENTS)
                begun = time.monotonic()
                cluster.add(f"m{number + 4}", chance.choice(cluster.members))
                new = cluster.members[-1]
                cluster.spawn([new])
                if kills:
                    cluster.kill_actor(chance.choice(stay), chance.choice(ACTORS))
                cluster.wait_for(partial(is_listed, cluster, new.name, leader), "it joins")
                joined = time.monotonic()
                cluster.remove(leader, chance.choice(stay))
                load.wait_for(10 * CLIENTS)
                ended = time.monotonic()
                joins.append(probe.longest_gap(begun, joined))
                leaves.append(probe.longest_gap(joined, ended))
            assert leader.process is not None
            assert leader.process.wait(60) == 0
            history.check(cluster.client(cluster.leader()))

        for number in range(rounds):
            replace_one(number)
        cluster.wait_applied()
        assert len(cluster.hashes()) == 1
        assert len(cluster.members) == 3
    print(  # noqa: T201
        f"{rounds} leaders replaced, kills: {kills}; longest pause of puts while one joins "
        f"{milliseconds(joins)}, while the leader leaves {milliseconds(leaves)}; "
        f"{history.checked} operations linearizable"
    )
    return max(leaves)


@pytest.mark.parametrize("kills", [False, True])
def test_members_are_replaced_again_and_again(
    tmp_path: Path, figure: Figure, *, kills: bool
) -> None:
    pause = replace_leaders(tmp_path, effort.scaled(ROUNDS), kills=kills)
    if not kills:
        figure("longest pause of writes, s", pause, ELECTION_SECONDS)
