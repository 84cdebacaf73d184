"""Kills members or their actors at random moments under load, and checks the clients' history."""

import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import batched
from random import Random
from typing import Final, NamedTuple

from tests.support.actors.names import CHILDREN
from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.load import CALL_SECONDS, PATIENT_SECONDS, Load, Probe
from tests.support.cluster_faults.timing import CALM_SECONDS
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import Cluster, ClusterMember

LEADER: Final = "leader"
ALL_MEMBERS: Final = "all members"
CLIENTS: Final = 6
CHECK_EVERY: Final = 6  # kills
# The supervisor waits longer before each further restart within this period, and gives up at 20.
PERIOD_SECONDS: Final = 31.0
KILLS_IN_PERIOD: Final = 15


class Kill(NamedTuple):
    victim: str
    pause_seconds: float
    """The time until the next write was acknowledged."""
    errors: set[str]
    """What clients have got since the previous kill's recovery."""


@contextmanager
def under_load(
    cluster: Cluster, history: History, seed: int, interval: float, clients: int = CLIENTS
) -> Iterator[tuple[Load, Probe]]:
    """Run clients at all endpoints and a probe, and check the history afterwards.

    A lone member's clients never pause and wait long, because they cannot go elsewhere.

    etcd's history is not checked. Versions 3.5.0 to 3.5.2 lose writes when killed under load
    (etcd-io/etcd #13766), and they are run here only to compare timings.
    """
    endpoints = cluster.endpoints
    pause, seconds = (interval / 2, CALL_SECONDS) if endpoints[1:] else (0, PATIENT_SECONDS)
    with ExitStack() as stack:
        load = Load(history, endpoints, clients, seed=seed, pause=pause, seconds=seconds)
        stack.enter_context(load)
        probe = stack.enter_context(Probe(history, endpoints, interval, seconds))
        load.wait_for(clients)
        yield load, probe
    if cluster.is_trouped:
        history.check(cluster.client(cluster.leader()))


def kill_in_turn(
    cluster: Cluster,
    victims: Sequence[str],
    seed: int,
    *,
    interval: float = CALM_SECONDS,
    clients: int = CLIENTS,
    kills_in_period: int = KILLS_IN_PERIOD,
) -> list[Kill]:
    """Kill each victim, which is LEADER, ALL_MEMBERS or the name of one of the leader's actors."""
    chance, history, pace, kills = Random(seed), History(), _Pace(cluster, kills_in_period), []
    history.begin(cluster.client(cluster.leader()))
    for number, batch in enumerate(batched(victims, CHECK_EVERY, strict=False)):
        with under_load(cluster, history, seed + number, interval, clients) as (load, probe):
            for victim in batch:
                leader = pace.leader(victim)
                errors_before = load.errors.copy() + probe.errors.copy()
                time.sleep(chance.uniform(0.0, 0.2))  # the random moment
                if victim in (LEADER, ALL_MEMBERS):
                    members = [leader] if victim == LEADER else cluster.members
                    pause = _kill_members(cluster, members, probe)
                else:
                    pause = _kill_actor(cluster, leader, victim, probe)
                load.wait_for(5 * clients)
                errors = load.errors.copy() + probe.errors.copy() - errors_before
                kills.append(Kill(victim, pause, set(errors)))
    cluster.wait_applied()
    assert len(cluster.hashes()) == 1 or not cluster.is_trouped
    return kills


def _kill_members(cluster: Cluster, members: Sequence[ClusterMember], probe: Probe) -> float:
    moment = max(member.kill() for member in members)
    if len(members) < len(cluster.members):
        probe.wait_after(moment)  # the others must serve by themselves
    cluster.spawn(members)
    cluster.wait_ready()
    return probe.wait_after(moment)


def _kill_actor(cluster: Cluster, member: ClusterMember, actor: str, probe: Probe) -> float:
    others = {name: member.actor(name) for name in CHILDREN if name != actor}
    killed = cluster.kill_actor(member, actor)
    pause = probe.wait_after(time.monotonic())
    cluster.wait_for(lambda: member.actor(actor) != killed, f"the restart of the {actor}")
    assert {name: member.actor(name) for name in others} == others
    return pause


class _Pace:
    """Spreads the kills of each actor over the members, to stay below the restart limit."""

    def __init__(self, cluster: Cluster, most: int) -> None:
        self._cluster, self._most = cluster, most
        self._struck: dict[tuple[str, str], list[float]] = defaultdict(list)

    def leader(self, victim: str) -> ClusterMember:
        """Return a leader that may be hit again, moving leadership if needed; count the kill."""
        cluster = self._cluster
        while True:
            leader = cluster.leader()
            rested = [one for one in cluster.members if self._recent(one, victim) < self._most]
            if leader in rested:
                self._struck[leader.name, victim].append(time.monotonic())
                return leader
            if rested:
                request = pb.MoveLeaderRequest(targetID=cluster.status(rested[0]).header.member_id)
                cluster.client(leader).call(request, pb.MoveLeaderResponse)
            else:
                time.sleep(0.2)

    def _recent(self, member: ClusterMember, victim: str) -> int:
        since = time.monotonic() - PERIOD_SECONDS
        return sum(struck > since for struck in self._struck[member.name, victim])
