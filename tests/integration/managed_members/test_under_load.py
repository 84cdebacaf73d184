"""Members are wiped, added and removed under load, and clients lose nothing.

The clients' history must be linearizable, and watchers that resume at the same members must receive
every event exactly once. No test calls the membership API, except through `troupectl leave`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import pytest

from tests.support import effort
from tests.support.cluster import Cluster
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import Load
from tests.support.cluster_faults.managed import (
    MANAGED,
    exit_code,
    ids,
    leave,
    newcomer,
    wait_logged,
    wipe,
)
from tests.support.cluster_faults.second_opinion import judge
from tests.support.cluster_faults.timing import CALM_SECONDS, milliseconds
from tests.support.watch import history as reference
from tests.support.watch.resuming import WatcherStreams
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = pytest.mark.e2e

CLIENTS = 4
KEYS = [reference.PREFIX + b"%02d" % number for number in range(0, 20, 4)]
FLAGS = [*MANAGED, "--snapshot-count=200", "--snapshot-catchup-entries=20"]
MOMENTS = (
    "remove this member's old identity",
    "add this member as a learner",
    "joining the cluster",
    "starting local member",
    "published local member",
)
"""What a joiner logs at each step of its replacement."""
VICTIMS = ("leader", "joiner", "follower", "transport", "raft-node")


@contextmanager
def checked_load(cluster: Cluster, seed: int) -> Iterator[Load]:
    """Run clients and watchers at all members, and check what they saw afterwards."""
    history = History(judge)
    history.begin(cluster.client(cluster.leader()))
    with closing(WatcherStreams(cluster.endpoints, seed, streams=3)) as watching:
        watching.wait_created()
        endpoints = cluster.endpoints
        with Load(history, endpoints, CLIENTS, seed=seed, pause=CALM_SECONDS, keys=KEYS) as load:
            load.wait_for(CLIENTS)
            yield load
        client = cluster.client(cluster.leader())
        revision = history.check(client)
        watching.finish(reference.read(client, 2, revision), compacted=0)
    cluster.wait_applied()
    assert len(cluster.hashes()) == 1
    events = sum(len(watcher.received) for watcher in watching.watchers)
    print(f"{history.checked} operations linearizable, {events} watch events")  # noqa: T201


def kill_during_replacement(
    cluster: Cluster, joiner: ClusterMember, moment: str, victim: str
) -> None:
    """Kill a member or one of the leader's actors when the joiner logs `moment`, and restart it."""
    wait_logged(cluster, joiner, moment)
    others = cluster.others(joiner)
    leader = cluster.leader_now(others) or others[0]
    if victim in ("transport", "raft-node"):
        cluster.kill_actor(leader, victim)
        return
    follower = next(member for member in others if member is not leader)
    {"joiner": joiner, "leader": leader, "follower": follower}[victim].kill()
    cluster.spawn()


def wipe_repeatedly(folder: Path, rounds: int, seed: int) -> None:
    """Wipe the leader and a follower in turn, with one kill during each replacement."""
    chance, seconds, kills = Random(seed), [], Counter[str]()
    plans = [(moment, victim) for moment in MOMENTS for victim in VICTIMS]
    plans = chance.sample(plans, len(plans))
    with Cluster(folder, flags=FLAGS) as cluster, checked_load(cluster, seed) as load:
        used = set(ids(cluster).values())
        for number in range(rounds):
            member = chance.choice(cluster.followers()) if number % 2 else cluster.leader()
            moment, victim = plans[number % len(plans)]
            before, begun = ids(cluster), time.monotonic()
            wipe(member)
            cluster.spawn()
            kill_during_replacement(cluster, member, moment, victim)
            after = ids(cluster)
            seconds.append(time.monotonic() - begun)
            kills[victim] += 1
            assert after[member.name] not in used
            assert after == before | {member.name: after[member.name]}
            used.add(after[member.name])
            load.wait_for(CLIENTS)
    print(f"{rounds} wipes, kills {dict(kills)}; replaced in {milliseconds(seconds)}")  # noqa: T201


@pytest.mark.long
def test_the_leader_and_a_follower_replace_themselves_despite_kills(tmp_path: Path) -> None:
    wipe_repeatedly(tmp_path, 2, seed=1)


@pytest.mark.slow
def test_many_wipes_lose_no_write(tmp_path: Path) -> None:
    wipe_repeatedly(tmp_path, effort.scaled(30, "wiped disks", least=4), seed=2)


@pytest.mark.long
def test_a_cluster_grows_from_three_to_five_and_back(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=FLAGS) as cluster, checked_load(cluster, seed=3) as load:
        first, founders = cluster.members[0], ids(cluster)
        fourth, fifth = (newcomer(cluster, name, first) for name in ("m4", "m5"))
        cluster.members += [fourth, fifth]
        cluster.spawn()
        assert founders.items() < ids(cluster).items()
        load.wait_for(CLIENTS)

        for member, arguments in (
            (fifth, [f"--endpoints={fifth.endpoint}"]),
            (fourth, ["m4", f"--endpoints={first.endpoint}"]),
        ):
            ended = leave(*arguments)
            assert ended.stdout.startswith(f'Member "{member.name}"'), ended.stderr
            assert exit_code(member) == 0
            cluster.members.remove(member)

        fifth.spawn()  # as Kubernetes restarts a pod until the StatefulSet is scaled down
        assert exit_code(fifth) == 0
        assert ids(cluster) == founders
        load.wait_for(CLIENTS)
