"""Measures a cluster's recovery from a fault, and bounds its elections."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from tests.support import effort
from tests.support.cluster_faults.load import Probe
from tests.support.cluster_faults.timing import ELECTION_SECONDS, milliseconds, percentile
from tests.support.figures import Figure
from trouped.pytest_trouped.cluster import Cluster

ROUNDS_SLOW: Final = effort.scaled(20, least=3)
SPLIT_TERMS: Final = 3  # one election, plus two split votes before it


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


class Rounds:
    """The results of repeating one fault: recovery times, and (actual, allowed) new terms."""

    def __init__(self) -> None:
        self.healed: list[float] = []
        self.terms: list[tuple[int, int]] = []

    def check(self, what: str, figure: Figure) -> None:
        """Report the recovery times, and require that no round had a needless election."""
        effort.record(len(self.healed), "rounds")
        total = sum(taken for taken, _ in self.terms)
        print(f"{what}: whole after {milliseconds(self.healed)}, {total} terms")  # noqa: T201
        figure(f"{what}: median recovery, s", percentile(self.healed, 50), 2 * ELECTION_SECONDS)
        figure(f"{what}: longest recovery, s", max(self.healed), 4 * ELECTION_SECONDS)
        assert needless(self.terms) == []


def needless(terms: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the rounds that used more terms than allowed."""
    return [(taken, allowed) for taken, allowed in terms if taken > allowed]
