"""Measures a cluster's recovery from a fault."""

import time
from collections.abc import Sequence
from typing import Final

from tests.support import effort
from tests.support.cluster_faults.load import Probe
from tests.support.cluster_faults.timing import ELECTION_SECONDS, percentile
from tests.support.figures import Figure
from trouped.pytest_trouped.cluster import Cluster

ROUNDS_SLOW: Final = effort.scaled(20)


def whole(cluster: Cluster) -> bool:
    """Whether all members follow one leader in one term."""
    statuses = cluster.statuses()
    named = {(status.leader, status.raftTerm) for status in statuses}
    leaders = {leader for leader, _ in named}
    return len(statuses) == len(cluster.members) and len(named) == 1 and 0 not in leaders


def healed_after(cluster: Cluster, moment: float, probe: Probe) -> float:
    """Return the seconds from a moment until all follow one leader and writes flow."""
    cluster.wait_for(lambda: whole(cluster), "one leader for all")
    return max(time.monotonic() - moment, probe.wait_after(moment))


def report_recoveries(seconds: Sequence[float], figure: Figure) -> None:
    figure("median recovery, s", percentile(seconds, 50), 2 * ELECTION_SECONDS)
    figure("longest recovery, s", max(seconds), 4 * ELECTION_SECONDS)
