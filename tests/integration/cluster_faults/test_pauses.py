"""Frozen members and actors, and slow or failing disks."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest

from tests.support.actors.names import ACTORS
from tests.support.cluster import Cluster
from tests.support.cluster_faults.healing import ROUNDS_SLOW, SPLIT_TERMS, Rounds, healed_after
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import Load, Probe
from tests.support.cluster_faults.second_opinion import judge
from tests.support.cluster_faults.timing import CALM_SECONDS, ELECTION_SECONDS, FAST, PROBE_SECONDS
from tests.support.figures import Figure
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = pytest.mark.e2e

CLIENTS = 6
CALL_SECONDS = 1.0
FROZEN_SECONDS = 3 * ELECTION_SECONDS
SLOW_SYNC_SECONDS = 0.5  # the fsync time of a slow disk
NEEDED_TO_LEAD = ("raft-node", "transport", "applier")
DATA_LOSS_STATUS = 74


@pytest.fixture(scope="module")
def faulty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster without the watchdog, in which each member's disk faults are set by a file."""
    folder = tmp_path_factory.mktemp("faulty")

    def environ(number: int) -> dict[str, str]:
        return {"TROUPED_FAULT_IO": str(folder / f"orders-{number}")}

    flags = list(FAST)
    probe = Cluster(folder, environ=environ)
    if probe.is_trouped:
        flags += ["--stuck-detection=false", "--gateways=1"]
    with Cluster(folder, flags=flags, environ=environ) as running:
        yield running


@pytest.fixture(scope="module")
def history(faulty: Cluster) -> History:
    """One history for all tests, since an operation with unknown outcome may take effect later."""
    begun = History(judge)
    begun.begin(faulty.client(faulty.leader()))
    return begun


@pytest.fixture
def cluster(faulty: Cluster) -> Iterator[Cluster]:
    faulty.spawn()
    faulty.wait_ready()
    faulty.leader()
    yield faulty
    for number in range(3):
        set_disk_faults(faulty, faulty.members[number])


def set_disk_faults(cluster: Cluster, member: ClusterMember, **orders: float) -> None:
    """Set a member's disk faults (see storage/fs/faults.py); no arguments clears them."""
    path = cluster.folder / f"orders-{cluster.members.index(member)}"
    written = path.with_suffix(".new")
    written.write_text(json.dumps(orders))
    written.replace(path)


@contextmanager
def disk_faults(
    cluster: Cluster, members: Sequence[ClusterMember], **orders: float
) -> Iterator[None]:
    """Inject disk faults for the duration of the block."""
    for member in members:
        set_disk_faults(cluster, member, **orders)
    try:
        yield
    finally:
        for member in members:
            set_disk_faults(cluster, member)


@contextmanager
def slow_syncs(cluster: Cluster, members: Sequence[ClusterMember]) -> Iterator[None]:
    """Slow the members' disks. If they include followers, the leader is never slow alone."""
    leader = cluster.leader()
    followers = [member for member in members if member is not leader]
    leaders = [member for member in members if member is leader]
    with disk_faults(cluster, followers, sync_seconds=SLOW_SYNC_SECONDS):
        with disk_faults(cluster, leaders, sync_seconds=SLOW_SYNC_SECONDS):
            yield
        if leaders and followers:
            time.sleep(SLOW_SYNC_SECONDS)  # the leader's last slow sync may just have begun


def discard_evidence(cluster: Cluster) -> None:
    """End the term of a leader that was slow, or it may rightly hand over during the next test."""
    cluster.leader().restart()


@contextmanager
def under_load(
    cluster: Cluster,
    history: History,
    seed: int = 1,
    interval: float = CALM_SECONDS,
    timeout: float = CALL_SECONDS,
) -> Iterator[tuple[Load, Probe]]:
    """Run clients at all members; check the history after the block."""
    with ExitStack() as stack:
        load = stack.enter_context(
            Load(
                history,
                cluster.endpoints,
                CLIENTS,
                seed=seed,
                pause=interval / 2,
                seconds=timeout,
            )
        )
        probe = stack.enter_context(Probe(history, cluster.endpoints, interval, timeout))
        load.wait_for(CLIENTS)
        yield load, probe
        probe.wait_after(time.monotonic())
    history.check(cluster.client(cluster.leader()))
    cluster.wait_applied()
    assert len(cluster.hashes()) == 1


def test_a_frozen_leader_is_replaced_and_serves_nothing_stale_when_it_wakes(
    cluster: Cluster, history: History, is_strict: bool, figure: Figure
) -> None:
    leader, term = cluster.leader(), cluster.term()

    with under_load(cluster, history) as (_, probe):
        with cluster.frozen(leader):
            without = probe.wait_after(time.monotonic())
            time.sleep(ELECTION_SECONDS)
        healed = healed_after(cluster, time.monotonic(), probe)

    print(f"next write {without:.2f} s, whole {healed:.2f} s after waking")  # noqa: T201
    if is_strict:
        assert cluster.leader() is not leader
        assert cluster.term() <= term + SPLIT_TERMS
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.slow
def test_frozen_follower_does_not_affect_the_cluster(
    cluster: Cluster, history: History, figure: Figure
) -> None:
    leader, term = cluster.leader(), cluster.term()
    follower = cluster.others(leader)[0]

    with under_load(cluster, history) as (_, probe):
        begun = time.monotonic()
        with cluster.frozen(follower):
            time.sleep(FROZEN_SECONDS)
        gap = probe.longest_gap(begun, time.monotonic())
        healed = healed_after(cluster, time.monotonic(), probe)

    print(f"longest gap {gap * 1e3:.0f} ms, whole {healed:.2f} s after waking")  # noqa: T201
    assert (cluster.leader(), cluster.term()) == (leader, term)
    figure("longest pause of writes, s", gap, ELECTION_SECONDS)
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.parametrize("actor", ACTORS)
@pytest.mark.slow
def test_history_stays_linearizable_with_a_frozen_actor_of_the_leader(
    cluster: Cluster, history: History, actor: str, figure: Figure
) -> None:
    if not cluster.is_trouped:
        pytest.skip("only trouped has actors")
    leader, term = cluster.leader(), cluster.term()

    with under_load(cluster, history) as (_, probe):
        with cluster.frozen(leader, actor):
            begun = time.monotonic()
            time.sleep(FROZEN_SECONDS)
            gap = probe.longest_gap(begun, time.monotonic())
        healed = healed_after(cluster, time.monotonic(), probe)

    passed = cluster.term() - term
    print(  # noqa: T201
        f"{actor}: longest gap {gap * 1e3:.0f} ms, {passed} terms, whole {healed:.2f} s after"
    )
    if actor not in NEEDED_TO_LEAD:
        assert passed == 0
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)


@pytest.mark.parametrize("victims", ["follower", "all", "leader"])
@pytest.mark.slow
def test_slow_syncs_lose_no_write_and_replace_only_a_slow_leader_of_fast_followers(
    cluster: Cluster, history: History, victims: str, figure: Figure
) -> None:
    if not cluster.is_trouped:
        pytest.skip("etcd has no such hook")
    leader, term = cluster.leader(), cluster.term()
    chosen = {
        "leader": [leader], "follower": cluster.others(leader)[:1], "all": cluster.members,
    }[victims]  # fmt: skip
    # A write may wait for a sync in progress at each of its steps, besides its own. Clients that
    # gave up sooner would see a gap while the cluster commits.
    options = {"timeout": 5 * SLOW_SYNC_SECONDS, "interval": PROBE_SECONDS}

    with under_load(cluster, history, **(options if victims == "all" else {})) as (load, probe):
        with slow_syncs(cluster, chosen):
            begun = time.monotonic()
            load.wait_for(3)
            time.sleep(FROZEN_SECONDS)
            gap = probe.longest_gap(begun, time.monotonic())
        healed = healed_after(cluster, time.monotonic(), probe)

    print(  # noqa: T201
        f"{victims}: longest gap {gap * 1e3:.0f} ms, {cluster.term() - term} terms, whole "
        f"{healed:.2f} s after"
    )
    assert cluster.term() <= term + (SPLIT_TERMS if victims == "leader" else 0)
    figure("longest pause of writes, s", gap, 3 * SLOW_SYNC_SECONDS)
    figure("recovery, s", healed, 4 * ELECTION_SECONDS)
    if victims == "follower":
        # The other two are a quorum.
        figure("the same pause beside a fast quorum, s", gap, SLOW_SYNC_SECONDS)
    if victims == "leader":
        discard_evidence(cluster)


@pytest.mark.long
def test_slow_syncs_from_the_start_cause_no_election(tmp_path: Path) -> None:
    """The Raft log's next segment is preallocated meanwhile, with 64 syncs of half a second."""

    def environ(number: int) -> dict[str, str]:
        path = tmp_path / f"orders-{number}"
        path.write_text(json.dumps({"sync_seconds": SLOW_SYNC_SECONDS}))
        return {"TROUPED_FAULT_IO": str(path)}

    with (
        Cluster(tmp_path, flags=FAST, environ=environ) as cluster,
    ):
        if not cluster.is_trouped:
            pytest.skip("etcd has no such hook")
        leader, term = cluster.leader(), cluster.term()
        client = cluster.client(leader)
        begun = time.monotonic()
        while time.monotonic() < begun + 2 * FROZEN_SECONDS:
            client.put(b"slow", b"1")

        assert cluster.leader() is leader
        assert cluster.term() == term


def test_leader_with_a_failing_disk_exits_and_the_others_continue(
    cluster: Cluster, history: History, figure: Figure
) -> None:
    if not cluster.is_trouped:
        pytest.skip("etcd has no such hook")
    leader = cluster.leader()

    with under_load(cluster, history) as (_, probe):
        with disk_faults(cluster, [leader], sync_errno=5):
            assert leader.process is not None
            status = leader.process.wait(60.0)
            without = probe.wait_after(time.monotonic())
        leader.restart()

    print(f"exit status {status}, next write after {without:.2f} s")  # noqa: T201
    assert status == DATA_LOSS_STATUS
    figure("failover, s", without, 4 * ELECTION_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("what", ["member", *ACTORS])
def test_repeated_freezes_heal_without_needless_elections(
    cluster: Cluster, history: History, what: str, figure: Figure
) -> None:
    if not cluster.is_trouped and what != "member":
        pytest.skip("only trouped has actors")
    chance, rounds = Random(8), Rounds()
    deposes = what in ("member", *NEEDED_TO_LEAD)
    for number in range(ROUNDS_SLOW):
        with under_load(cluster, history, seed=number, interval=PROBE_SECONDS) as (_, probe):
            leader, term = cluster.leader(), cluster.term()
            victim = chance.choice(cluster.others(leader)) if number % 2 else leader
            with cluster.frozen(victim, None if what == "member" else what):
                time.sleep(chance.uniform(0.0, 4 * ELECTION_SECONDS))
            rounds.healed.append(healed_after(cluster, time.monotonic(), probe))
            allowed = SPLIT_TERMS if victim is leader and deposes else 0
            rounds.terms.append((cluster.term() - term, allowed))

    rounds.check(what, figure)


@pytest.mark.slow
@pytest.mark.parametrize("victims", ["follower", "leader", "all"])
def test_repeated_slow_syncs_heal_without_needless_elections(
    cluster: Cluster, history: History, victims: str, figure: Figure
) -> None:
    if not cluster.is_trouped:
        pytest.skip("etcd has no such hook")
    chance, rounds = Random(9), Rounds()
    for number in range(ROUNDS_SLOW):
        with under_load(cluster, history, seed=number, interval=PROBE_SECONDS) as (_, probe):
            leader, term = cluster.leader(), cluster.term()
            chosen = {
                "leader": [leader],
                "follower": [chance.choice(cluster.others(leader))],
                "all": cluster.members,
            }[victims]
            with slow_syncs(cluster, chosen):
                time.sleep(chance.uniform(1.0, 6 * SLOW_SYNC_SECONDS))
            rounds.healed.append(healed_after(cluster, time.monotonic(), probe))
            rounds.terms.append((cluster.term() - term, SPLIT_TERMS if victims == "leader" else 0))

    rounds.check(f"slow syncs of {victims}", figure)
    if victims == "leader":
        discard_evidence(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_failing_disks_are_survived_without_needless_elections(
    cluster: Cluster, history: History, role: str, figure: Figure
) -> None:
    """The member exits and the others continue; restarted with a healthy disk, it rejoins."""
    if not cluster.is_trouped:
        pytest.skip("etcd has no such hook")
    chance, without, back = Random(10), Rounds(), Rounds()
    for number in range(ROUNDS_SLOW):
        with under_load(cluster, history, seed=number, interval=PROBE_SECONDS) as (_, probe):
            leader, term = cluster.leader(), cluster.term()
            victim = leader if role == "leader" else chance.choice(cluster.others(leader))
            set_disk_faults(cluster, victim, sync_errno=5)
            assert victim.process is not None
            assert victim.process.wait(60) == DATA_LOSS_STATUS
            without.healed.append(probe.wait_after(time.monotonic()))
            set_disk_faults(cluster, victim)
            victim.restart()
            back.healed.append(healed_after(cluster, time.monotonic(), probe))
            allowed = SPLIT_TERMS if victim is leader else 0
            back.terms.append((cluster.term() - term, allowed))

    without.check(f"next write without the {role}", figure)
    back.check(f"{role} started again", figure)
