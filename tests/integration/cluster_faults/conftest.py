"""Clusters for the tests of this folder."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster_faults.history import History
from tests.support.cluster_faults.second_opinion import judge
from tests.support.cluster_faults.timing import FAST
from tests.support.stopwatch import Stopwatch
from trouped.pytest_trouped.cluster import Cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three members for a whole module; a test takes them as it finds them (see `cluster`)."""
    with Cluster(tmp_path_factory.mktemp("cluster"), flags=FAST) as running:
        yield running


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    """The module's cluster with every member running and a leader."""
    shared.spawn()
    shared.wait_ready()
    shared.leader()
    return shared


@pytest.fixture(scope="module")
def past() -> History:
    """One for all tests: what one left of unknown fate may take effect in the next."""
    return History(judge)


@pytest.fixture
def history(past: History, cluster: Cluster) -> History:
    """What clients do from here on."""
    past.begin(cluster.client(cluster.leader()))
    return past


@pytest.fixture
def watch(cluster: Cluster) -> Stopwatch:
    """What the members wait for a CPU from here on: so much longer anything may take."""
    return Stopwatch.over(*cluster.members)
