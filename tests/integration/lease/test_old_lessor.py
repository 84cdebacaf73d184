"""A deposed leader's lessor revokes no lease, whichever actor was frozen (etcd #15247)."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TypeVar

import pytest
from google.protobuf.message import Message

from tests.support import effort
from tests.support.answers import check_ok
from tests.support.cluster import Cluster
from tests.support.figures import Figure
from tests.support.lease.keeper import Keeper, kept
from tests.support.lease.leases import grant, left, transfer
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Answer, Client

pytestmark = pytest.mark.e2e

ELECTION_SECONDS = 0.2
FLAGS = ("--heartbeat-interval=20", "--election-timeout=200")
TTL = 3
LEASES = 20
ROUNDS = 30
STUCK_SECONDS = 4  # after that a frozen actor is replaced
M = TypeVar("M", bound=Message)


@pytest.fixture(
    params=[
        pytest.param(True, id="detection"),
        pytest.param(False, id="no-detection", marks=pytest.mark.slow),
    ]
)
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    flags = FLAGS if request.param else (*FLAGS, "--stuck-detection=false")
    with Cluster(tmp_path, flags=flags) as running:
        if not running.is_trouped:
            pytest.skip("only trouped has actors")
        yield running


def granted(client: Client, prefix: bytes) -> list[int]:
    """Grant leases with a key each, all at once so that none expires meanwhile."""
    grants = [client.begin(pb.LeaseGrantRequest(TTL=TTL)) for _ in range(LEASES)]
    leases = [answered(each(), pb.LeaseGrantResponse).ID for each in grants]
    puts = [
        client.begin(pb.PutRequest(key=prefix + b"%02d" % number, lease=lease))
        for number, lease in enumerate(leases)
    ]
    check_ok(*(each() for each in puts))
    return leases


def answered(answer: Answer, kind: type[M]) -> M:
    """Return the message of a response, asserting that the request succeeded."""
    assert isinstance(answer.message, kind), answer
    return answer.message


def check(client: Client, keeper: Keeper, leases: list[int], prefix: bytes) -> None:
    """Assert that no lease that was kept alive has lost its key."""
    end = prefix[:-1] + bytes([prefix[-1] + 1])
    assert client.range(pb.RangeRequest(key=prefix, range_end=end)).count == len(leases)
    assert not keeper.lost


def freeze(cluster: Cluster, actor: str, rounds: int) -> None:
    """Freeze an actor of the leader for three election timeouts, again and again."""
    renewed = failed = 0
    for number in range(rounds):
        leader = cluster.leader()
        others = cluster.others(leader)
        prefix = b"round/%03d/" % number
        with Client(others[0].endpoint) as client:
            leases = granted(client, prefix)
            with kept([member.endpoint for member in others], leases) as keeper:
                with cluster.frozen(leader, actor):
                    time.sleep(3 * ELECTION_SECONDS)
                    if actor == "raft-node":
                        cluster.wait_for(
                            partial(cluster.leads_without, leader),
                            "leadership does not move",
                            timeout=STUCK_SECONDS - 3 * ELECTION_SECONDS,
                        )
                time.sleep(TTL)  # time for a stale lessor to revoke
                check(client, keeper, leases, prefix)
        renewed += keeper.renewed
        failed += keeper.failed
    print(f"{actor}: {rounds} rounds, {renewed} renewals, {failed} streams ended")  # noqa: T201
    assert renewed > rounds * LEASES * 2


@pytest.mark.slow
@pytest.mark.parametrize("actor", ["raft-node", "lessor"])
def test_a_frozen_member_revokes_nothing_wrongly(cluster: Cluster, actor: str) -> None:
    freeze(cluster, actor, effort.scaled(ROUNDS, "freezes"))


@pytest.mark.long
def test_leases_kept_alive_outlive_a_lessor_that_is_frozen_longer_than_their_ttl(
    cluster: Cluster,
) -> None:
    leader = cluster.leader()
    others = [member.endpoint for member in cluster.others(leader)]
    with Client(others[0]) as client:
        leases = granted(client, b"frozen/")
        with kept(others, leases) as keeper:
            with cluster.frozen(leader, "lessor"):
                time.sleep(TTL + 0.5)
            time.sleep(TTL / 2)  # time for any wrong revocation to be applied
            check(client, keeper, leases, b"frozen/")


@pytest.mark.long
def test_leases_survive_repeated_leader_transfers_and_still_expire(
    cluster: Cluster, figure: Figure
) -> None:
    leader = cluster.leader()
    other, third = cluster.others(leader)
    with Client(third.endpoint) as client:
        leases = granted(client, b"kept/")
        with kept([third.endpoint], leases) as keeper:
            for _ in range(3):
                transfer(cluster, other)
                transfer(cluster, leader)
            begun = time.monotonic()
            abandoned = grant(client, TTL)
            cluster.wait_for(lambda: left(client, abandoned).TTL < 0, "a lease never expires")
            took = time.monotonic() - begun
            check(client, keeper, leases, b"kept/")
    assert took >= TTL - 0.1
    figure("time to expiry, s", took, TTL + 2)
