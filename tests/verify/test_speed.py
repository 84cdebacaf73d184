"""Compares three members' speed with that of the previous release, in the same run."""

from __future__ import annotations

import shutil
from typing import Final

import pytest

from benchmarks import throughput
from benchmarks.costs import cpu
from benchmarks.report import tables
from benchmarks.servers.members import Server
from tests.compat.upgrade.releases import COMMITS, install
from tests.support.timing import TimingError
from tests.verify.results import RATIO_PREFIX

pytestmark = [
    pytest.mark.slow,
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("go"), reason="the load generator needs Go"),
]
PAIRS: Final = 9
TOLERANCE: Final = 0.1


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> list[Server]:
    previous = install(list(COMMITS)[-1], tmp_path_factory.mktemp("previous"))
    return [Server.named("trouped"), Server.named(previous)]


def test_throughput(servers: list[Server], request: pytest.FixtureRequest) -> None:
    slower = []
    for scene in throughput.compare(servers, 3, ["get1", "put1", "put100", "mixed"], PAIRS, 0.5):
        speeds = ([run["ops_per_second"] for run in runs] for runs in scene["runs"])
        ratios = sorted(tables.ratios(*speeds))
        request.node.user_properties.append(
            (f"{RATIO_PREFIX}{scene['name']} op/s", ratios[PAIRS // 2])
        )
        if ratios[-2] < 1 - TOLERANCE:  # single pairs vary by more than the tolerance
            slower.append(scene["name"])
    if slower:
        raise TimingError(f"less throughput in {', '.join(slower)}")


def test_cpu_time(servers: list[Server], request: pytest.FixtureRequest) -> None:
    ratios = cpu.compare(servers, 3, ["put1", "put100"], rounds=3)

    for name, ratio in ratios.items():
        request.node.user_properties.append((f"{RATIO_PREFIX}{name} CPU", ratio.median))
    if dearer := [name for name, ratio in ratios.items() if ratio.least > 1 + TOLERANCE]:
        raise TimingError(f"more CPU time in {', '.join(dearer)}")
