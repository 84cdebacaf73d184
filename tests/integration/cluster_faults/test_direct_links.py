"""With direct connections between raft nodes, losing a transport causes no election."""

import os
import signal
import time
from collections.abc import Iterator

import pytest

from benchmarks.load.generator import Options, running
from benchmarks.load.latency import percentile
from tests.support import effort
from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.cluster_faults.direct_links import are_joined, table, view, wait_joined
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.kill import CHECK_EVERY, under_load
from tests.support.cluster_faults.timing import CALM_SECONDS, DEFAULT_ELECTION_SECONDS
from tests.support.figures import Figure

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROUNDS = effort.scaled(20)
PUTS_PER_SECOND = 200
CALM_PUTS_SECONDS = effort.scaled(20, least=5)
LOST_EVERY_SECONDS = 1.0
FROZEN_SECONDS = 1.5  # longer than an election timeout


@pytest.fixture(scope="module", params=["plaintext", "tls"])
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    flags = ["--enable-faults"]
    folder = tmp_path_factory.mktemp(request.param)
    if request.param == "tls":
        authority = Authority(tmp_path_factory.mktemp("ca"))
        pair = authority.issue("member")
        flags += [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
        flags += [f"--peer-trusted-ca-file={authority.path}", "--peer-client-cert-auth"]
    with Cluster(folder, flags=flags) as cluster:
        if not cluster.is_trouped:
            pytest.skip("etcd has no transport")
        yield cluster


@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_lost_transports_lose_nothing(
    cluster: Cluster, history: History, figure: Figure, *, is_frozen: bool
) -> None:
    wait_joined(cluster)
    gaps = []

    for round_ in range(0, ROUNDS, CHECK_EVERY):
        with under_load(cluster, history, round_, CALM_SECONDS) as (_, probe):
            for _ in range(min(CHECK_EVERY, ROUNDS - round_)):
                wait_joined(cluster)
                victims = [member.actor("transport") for member in cluster.members]
                for victim in victims:
                    os.kill(victim, signal.SIGSTOP if is_frozen else signal.SIGKILL)
                gaps.append(probe.wait_after(time.monotonic()))
                time.sleep(FROZEN_SECONDS)
                for victim in victims if is_frozen else ():
                    os.kill(victim, signal.SIGCONT)

    figure("longest pause of writes, s", max(gaps), DEFAULT_ELECTION_SECONDS)


@pytest.mark.measurement
@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_latency_beside_lost_transports(
    cluster: Cluster, figure: Figure, *, is_frozen: bool
) -> None:
    wait_joined(cluster)
    leader = cluster.leader()
    options = Options(op="put", in_flight=10, rate=PUTS_PER_SECOND, seconds=900)

    with running(leader.endpoint, options) as load:
        time.sleep(CALM_PUTS_SECONDS)
        begun = time.monotonic()
        for number in range(effort.scaled(100)):
            # Round-robin, to stay below the supervisor's restart limit.
            victim = cluster.members[number % 3].actor("transport")
            os.kill(victim, signal.SIGSTOP if is_frozen else signal.SIGKILL)
            time.sleep(LOST_EVERY_SECONDS / 2)
            if is_frozen:
                os.kill(victim, signal.SIGCONT)
            time.sleep(LOST_EVERY_SECONDS / 2)
        load.end()

    assert load.result is not None
    figure("failed puts", load.result.failed, 0)
    calm = percentile(load.result.latencies(0, begun), 99)
    lossy = percentile(load.result.latencies(begun, time.monotonic()), 99)
    print(f"\np99 of puts: {1e3 * calm:.1f} ms, with losses {1e3 * lossy:.1f} ms")  # noqa: T201
    figure("growth of the p99 of puts, s", lossy - calm, 0.02)


def test_restarted_raft_node_is_redialled(cluster: Cluster) -> None:
    wait_joined(cluster)
    follower = cluster.others(cluster.leader())[0]

    os.kill(follower.actor("raft-node"), signal.SIGKILL)

    cluster.wait_for(lambda: not are_joined(cluster), "the connections have ended", 10)
    wait_joined(cluster)


def test_peer_statistics_include_direct_traffic(cluster: Cluster) -> None:
    wait_joined(cluster)
    leader = cluster.leader()
    before = {peer["id"]: peer["sent_bytes"] for peer in table(leader)}

    for number in range(20):
        cluster.client(leader).put(b"long", bytes([number]) * 100_000)

    def counted() -> bool:
        sent = [peer["sent_bytes"] - before[peer["id"]] for peer in table(leader)]
        return min(sent) > 2_000_000

    cluster.wait_for(counted, "two megabytes are counted for each", 10)
    sent = {edge.receiver: edge.sent_bytes for edge in view(leader).edges() if edge.sent_items}
    assert min(sent[peer] for peer in before) > 2_000_000
