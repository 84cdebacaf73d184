"""Full partitions, one-way partitions and packet loss, with members in network namespaces.

The history of the clients at all members must stay linearizable. After healing, the cluster must
recover within a few election timeouts, and an isolated member must not have raised the term
(pre-vote).

Some new terms are expected. A leader that loses its quorum steps down, and its successor starts a
new term, or a few if the vote is split. Any other member that loses contact with the leader is
denied its pre-vote by the majority, so an isolated follower, a one-way partition or a bridge causes
no new term. Under packet loss a majority may miss the leader, so there may be an election in each
election timeout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.healing import (
    ROUNDS_SLOW,
    SPLIT_TERMS,
    Rounds,
    healed_after,
    whole,
)
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import Load, Probe
from tests.support.cluster_faults.second_opinion import judge
from tests.support.cluster_faults.timing import CALM_SECONDS, ELECTION_SECONDS, FAST, PROBE_SECONDS
from tests.support.figures import Figure
from tests.support.netns import Network, unavailable
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = pytest.mark.e2e

CLIENTS = 6
CALL_SECONDS = 1.0
FAULT_SECONDS = 3 * ELECTION_SECONDS
ROUND_TIMEOUTS_MAX = 4
LOSS = 0.5


class PartitionedCluster:
    """A cluster on a network that can be partitioned."""

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self.cluster, self.network = cluster, network
        # One history for all tests, since an operation with unknown outcome may take effect later.
        self.history = History(judge)
        self.history.begin(cluster.client(cluster.leader()))

    def number(self, member: ClusterMember) -> int:
        return self.cluster.members.index(member)

    def isolate(self, member: ClusterMember) -> None:
        """Cut a member off all others."""
        others = tuple(self.number(other) for other in self.cluster.others(member))
        self.network.split((self.number(member),), others)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PartitionedCluster]:
    if why := unavailable():
        pytest.skip(why)
    with Network(3) as network:
        folder = tmp_path_factory.mktemp("divided")
        with Cluster(folder, flags=FAST, network=network) as cluster:
            yield PartitionedCluster(cluster, network)


@pytest.fixture
def divided(running: PartitionedCluster) -> Iterator[PartitionedCluster]:
    """The cluster, healthy before the test and with its network healed afterwards."""
    running.cluster.spawn()
    running.cluster.wait_ready()
    running.cluster.wait_for(lambda: whole(running.cluster), "one leader for all")
    yield running
    running.network.heal()


@contextmanager
def under_load(
    divided: PartitionedCluster, seed: int = 1, interval: float = CALM_SECONDS
) -> Iterator[Probe]:
    """Run clients at all members; after the block heal and check the history."""
    cluster, history = divided.cluster, divided.history
    checked = history.checked
    cluster.wait_ready()  # a link that TCP still backs off from would add to the next fault
    with ExitStack() as stack:
        load = stack.enter_context(
            Load(
                history,
                cluster.endpoints,
                CLIENTS,
                seed=seed,
                pause=interval / 2,
                seconds=CALL_SECONDS,
            )
        )
        probe = stack.enter_context(Probe(history, cluster.endpoints, interval, CALL_SECONDS))
        load.wait_for(CLIENTS)
        yield probe
        divided.network.heal()
        cluster.wait_for(lambda: whole(cluster), "one leader for all after healing")
    history.check(cluster.client(cluster.leader()))
    cluster.wait_applied()
    assert len(cluster.hashes()) == 1
    print(  # noqa: T201
        f"{history.checked - checked} operations linearizable; so far {history.found_unknown} of "
        f"unknown fate took effect, {len(history.open)} did not"
    )


def heal(divided: PartitionedCluster, probe: Probe) -> float:
    """Heal and return the seconds until all members follow one leader and writes flow."""
    moment = time.monotonic()
    divided.network.heal()
    return healed_after(divided.cluster, moment, probe)


def test_an_isolated_leader_is_replaced_and_comes_back_as_a_follower(
    divided: PartitionedCluster, is_strict: bool, figure: Figure
) -> None:
    cluster = divided.cluster
    leader, term = cluster.leader(), cluster.term()

    with under_load(divided) as probe:
        divided.isolate(leader)
        without = probe.wait_after(time.monotonic())
        cluster.wait_for(lambda: cluster.leads_without(leader), "a new leader")
        cluster.wait_for(lambda: cluster.status(leader).leader == 0, "the old one steps down")
        healed = heal(divided, probe)

    print(f"next write {without:.2f} s, whole {healed:.2f} s after healing")  # noqa: T201
    if is_strict:
        assert cluster.leader() is not leader
        assert cluster.term() <= term + SPLIT_TERMS
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.slow
def test_an_isolated_follower_drives_no_term_up(
    divided: PartitionedCluster, figure: Figure
) -> None:
    cluster = divided.cluster
    leader, term = cluster.leader(), cluster.term()

    with under_load(divided) as probe:
        begun = time.monotonic()
        divided.isolate(cluster.others(leader)[0])
        time.sleep(FAULT_SECONDS)
        gap = probe.longest_gap(begun, time.monotonic())
        healed = heal(divided, probe)

    print(f"longest gap {gap * 1e3:.0f} ms, whole {healed:.2f} s after healing")  # noqa: T201
    assert cluster.leader() is leader
    assert cluster.term() == term
    figure("longest pause of writes, s", gap, ELECTION_SECONDS)
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.slow
def test_bridge_partition_keeps_the_cluster_serving(
    divided: PartitionedCluster, figure: Figure
) -> None:
    cluster = divided.cluster
    leader = cluster.leader()
    bridge, other = cluster.others(leader)
    term = cluster.term()

    with under_load(divided) as probe:
        begun = time.monotonic()
        divided.network.cut(divided.number(leader), divided.number(other))
        time.sleep(FAULT_SECONDS)
        probe.wait_after(time.monotonic())
        gap = probe.longest_gap(begun, time.monotonic())
        healed = heal(divided, probe)

    print(  # noqa: T201
        f"longest gap {gap * 1e3:.0f} ms, whole {healed:.2f} s after healing, "
        f"{cluster.term() - term} terms, {bridge.name} between"
    )
    assert cluster.term() == term  # check-quorum and leases: the bridge knows a leader
    figure("longest pause of writes, s", gap, ELECTION_SECONDS)
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.slow
def test_leader_that_cannot_send_is_replaced(divided: PartitionedCluster, figure: Figure) -> None:
    cluster = divided.cluster
    leader = cluster.leader()
    term = cluster.term()

    with under_load(divided) as probe:
        for other in cluster.others(leader):
            divided.network.drop(divided.number(other), divided.number(leader))
        without = probe.wait_after(time.monotonic())
        cluster.wait_for(lambda: cluster.leads_without(leader), "a new leader")
        healed = heal(divided, probe)

    print(  # noqa: T201
        f"next write {without:.2f} s, whole {healed:.2f} s after healing, "
        f"{cluster.term() - term} terms"
    )
    assert cluster.term() <= term + SPLIT_TERMS
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.slow
def test_half_the_packets_lost_only_slow_it_down(
    divided: PartitionedCluster, figure: Figure
) -> None:
    cluster = divided.cluster
    term = cluster.term()

    with under_load(divided) as probe:
        divided.network.lose(LOSS)
        time.sleep(2 * FAULT_SECONDS)
        healed = heal(divided, probe)

    written = len(probe.acknowledged)
    print(  # noqa: T201
        f"{written} probes written, whole {healed:.2f} s after healing, "
        f"{cluster.term() - term} terms"
    )
    assert written
    assert cluster.term() - term <= SPLIT_TERMS * 2 * FAULT_SECONDS / ELECTION_SECONDS
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


# Each fault returns how many new terms it may cause in one round, as explained at the top.


def isolate_leader(divided: PartitionedCluster, _: Random) -> int:
    divided.isolate(divided.cluster.leader())
    return SPLIT_TERMS


def isolate_follower(divided: PartitionedCluster, chance: Random) -> int:
    divided.isolate(chance.choice(divided.cluster.followers()))
    return 0


def bridge(divided: PartitionedCluster, chance: Random) -> int:
    divided.network.cut(*chance.sample(range(3), 2))
    return 0


def one_way(divided: PartitionedCluster, chance: Random) -> int:
    divided.network.drop(*chance.sample(range(3), 2))
    return 0


def deaf(divided: PartitionedCluster, chance: Random) -> int:
    """Block all inbound traffic of one member."""
    victim = chance.randrange(3)
    leads = divided.number(divided.cluster.leader()) == victim
    for sender in {0, 1, 2} - {victim}:
        divided.network.drop(victim, sender)
    return SPLIT_TERMS if leads else 0


def isolate_all(divided: PartitionedCluster, _: Random) -> int:
    divided.network.split((0,), (1,), (2,))
    return SPLIT_TERMS


def lossy(divided: PartitionedCluster, chance: Random) -> int:
    divided.network.lose(chance.uniform(0.1, LOSS))
    return SPLIT_TERMS * ROUND_TIMEOUTS_MAX


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", [isolate_leader, isolate_follower, bridge, one_way, deaf, isolate_all, lossy]
)
def test_rounds_of_a_fault_heal_without_needless_elections(
    divided: PartitionedCluster, fault: Callable[[PartitionedCluster, Random], int], figure: Figure
) -> None:
    chance, rounds = Random(7), Rounds()
    for number in range(ROUNDS_SLOW):
        with under_load(divided, seed=number, interval=PROBE_SECONDS) as probe:
            term = divided.cluster.term()
            needed = fault(divided, chance)
            time.sleep(chance.uniform(1, ROUND_TIMEOUTS_MAX) * ELECTION_SECONDS)
            rounds.healed.append(heal(divided, probe))
            rounds.terms.append((divided.cluster.term() - term, needed))

    rounds.check(fault.__name__, figure)


@pytest.mark.long
def test_members_start_though_the_network_comes_late(tmp_path: Path) -> None:
    if why := unavailable():
        pytest.skip(why)
    with Network(3) as network:
        cluster = Cluster(tmp_path, flags=FAST, network=network)
        cluster._assign_ports()
        network.split((0,), (1,), (2,))
        try:
            cluster.spawn()
            time.sleep(2 * ELECTION_SECONDS)
            assert cluster.leader_now() is None

            network.heal()

            cluster.wait_ready()
            cluster.leader()
        finally:
            cluster.stop()
