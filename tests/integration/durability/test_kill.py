"""kill -9 at random times under load: each acknowledged write survives once, at its revision."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest

from tests.support import effort, seeds
from tests.support.actors.names import CHILDREN
from tests.support.answers import LONG_REQUEST_TIMEOUT
from tests.support.cluster_faults.kill import ALL_MEMBERS, CLIENTS, LEADER, Kill, kill_in_turn
from tests.support.cluster_faults.timing import (
    DEFAULT_ELECTION_SECONDS,
    FAST,
    PROBE_SECONDS,
    percentile,
)
from tests.support.figures import Figure
from trouped.pytest_trouped.cluster import Cluster

pytestmark = pytest.mark.e2e
DISCONNECTING = (LEADER, ALL_MEMBERS, "gateway-0")


def kill(folder: Path, size: int, victims: Sequence[str], seed: int, clients=CLIENTS) -> list[Kill]:
    flags = FAST if size > 1 else ["--gateways=1", LONG_REQUEST_TIMEOUT]
    with Cluster(folder, size, flags=flags) as cluster:
        kills = kill_in_turn(cluster, victims, seed, clients=clients)
    if size == 1:  # in a cluster, an election may fail any request
        assert [one for one in kills if one.errors and one.victim not in DISCONNECTING] == []
    return kills


def test_a_lone_member_and_each_of_its_actors(tmp_path: Path, figure: Figure) -> None:
    kills = kill(tmp_path, 1, [*CHILDREN, LEADER, LEADER], seed=1)

    pauses = [one.pause_seconds for one in kills if one.victim != LEADER]
    figure("longest pause of writes, s", max(pauses), 1.0)


@pytest.mark.long
def test_a_single_clients_writes(tmp_path: Path) -> None:
    """The applier executes a single client's write while the Raft log is still being synced."""
    kill(tmp_path, 1, [LEADER, "raft-node", "applier", "gateway-0"], seed=2, clients=1)


@pytest.mark.long
def test_a_leader_each_of_its_actors_and_all_members(tmp_path: Path) -> None:
    kill(tmp_path, 3, [LEADER, *CHILDREN, ALL_MEMBERS], seed=3)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "clients"), [(1, 1), (1, 8), (3, 6)])
def test_many_kills(tmp_path: Path, size: int, clients: int) -> None:
    victims = [LEADER, ALL_MEMBERS, *CHILDREN] * effort.scaled(50)
    Random(seeds.FRESH).shuffle(victims)

    kill(tmp_path, size, victims, seeds.FRESH, clients)


def pauses(folder: Path, victim: str, kind: str = "trouped", **options) -> list[float]:
    with Cluster(folder / kind, kind=kind) as cluster:
        victims = [victim] * effort.scaled(100)
        kills = kill_in_turn(cluster, victims, seeds.FRESH, interval=PROBE_SECONDS, **options)
    return [one.pause_seconds for one in kills]


@pytest.mark.measurement
def test_failover_beside_etcd(tmp_path: Path, figure: Figure) -> None:
    ours, etcds = pauses(tmp_path, LEADER), pauses(tmp_path, LEADER, "etcd")

    figure("median failover / etcd's", percentile(ours, 50) / percentile(etcds, 50), 1.1)
    figure("longest failover, s", max(ours), 6 * DEFAULT_ELECTION_SECONDS)


@pytest.mark.measurement
def test_pause_after_the_kill_of_the_leaders_raft_node(tmp_path: Path, figure: Figure) -> None:
    found = pauses(tmp_path, "raft-node", kills_in_period=2)  # more would measure the backoff

    figure("p50 of the pause, s", percentile(found, 50), 0.15)
    figure("p90 of the pause, s", percentile(found, 90), 0.3)
    figure("longest pause of writes, s", max(found), 1.0)
