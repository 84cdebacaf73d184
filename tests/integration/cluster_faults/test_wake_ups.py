"""Which actors wake up for a single client's requests, by the kernel's context switch counts."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cluster_faults.direct_links import wait_joined
from tests.support.timing import timing_checks
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

REQUESTS = 3000
IDLE_SECONDS = 3.0
RARELY = 0.5
"""The threshold in wake-ups per request; an actor on the request path has at least one."""
_SLEPT = re.compile(r"^voluntary_ctxt_switches:\s+(\d+)", re.MULTILINE)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, flags=["--gateways=1"]) as cluster:
        if not cluster.is_trouped:
            pytest.skip("etcd has no actors")
        wait_joined(cluster)
        yield cluster


def wake_ups(pid: int) -> int:
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return sum(int(_SLEPT.findall((task / "status").read_text())[0]) for task in tasks)


def woken(cluster: Cluster, request: Callable[[Client], object]) -> dict[str, float]:
    """Return the wake-ups per request of the actors that wake for most requests to the leader.

    The two followers count together, because the leader asks whichever is faster at the moment.
    """
    leader = cluster.leader()
    actors = [
        (f"{'leader' if member is leader else 'follower'} {name}", pid)
        for member in cluster.members
        for name, pid in member.actors().items()
    ]

    def during(work: Callable[[], object]) -> tuple[float, list[int]]:
        began, before = time.monotonic(), [wake_ups(pid) for _, pid in actors]
        work()
        more = [wake_ups(pid) - had for (_, pid), had in zip(actors, before, strict=True)]
        return time.monotonic() - began, more

    rested, idle = during(lambda: time.sleep(IDLE_SECONDS))
    client = cluster.client(leader)
    worked, busy = during(lambda: [request(client) for _ in range(REQUESTS)])
    shares: Counter[str] = Counter()
    for (name, _), often, anyway in zip(actors, busy, idle, strict=True):
        shares[name] += (often - anyway * worked / rested) / REQUESTS
    print("\n" + ", ".join(f"{name} {shares[name]:.2f}" for name in sorted(shares)))  # noqa: T201
    return {name: share for name, share in shares.items() if share > RARELY}


def test_a_read_wakes_the_gateway_and_the_raft_nodes_of_a_quorum(cluster: Cluster) -> None:
    shares = woken(cluster, lambda client: client.get(b"key"))

    with timing_checks():
        assert sorted(shares) == ["follower raft-node", "leader gateway-0", "leader raft-node"]
        assert shares["follower raft-node"] < 1.5  # once for each follower that is asked


def test_a_put_wakes_these_and_the_leaders_applier(cluster: Cluster) -> None:
    shares = woken(cluster, lambda client: client.put(b"key", b"value"))

    with timing_checks():
        assert shares.pop("follower applier", 0) <= 2 * RARELY  # in batches, on a timer
        assert shares.pop("follower raft-node") < 6  # four times for each follower that is asked
        assert sorted(shares) == ["leader applier", "leader gateway-0", "leader raft-node"]
