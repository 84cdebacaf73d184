"""`doctor` raises no false alarm. These tests need an idle machine."""

import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.support import effort
from tests.support.diagnosis.blind.records import examine
from tests.support.diagnosis.lab import POLL_SECONDS, Report
from tests.support.diagnosis.limits import busy_processes
from tests.support.diagnosis.load import STEADY, VARIED, mixed_load
from tests.support.figures import Figure
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.alone]
HEALTHY_MINUTES: Final = 20
BUSY_SECONDS: Final = 120
BUSY_PROCESSES_PER_CORE: Final = 12


@pytest.fixture(autouse=True)
def relaxed_timeouts() -> None:
    """Keep the real timeouts, because a late answer must not become a false alarm."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    flags = [f"--backup-url=file://{tmp_path}/backup", "--backup-snapshot-interval=5m"]
    with Cluster(tmp_path, flags=flags) as running:
        eventually(lambda: not examine(running.endpoints)["findings"], "healthy")
        yield running


def findings_during(cluster: Cluster, seconds: float) -> list[Report]:
    """Poll `doctor`. Print the first finding of each kind, and save the figures behind it."""
    began, found, counts = time.monotonic(), [], Counter()
    while (passed := time.monotonic() - began) < seconds:
        report = examine(cluster.endpoints)
        counts["reports"] += 1
        for finding in report["findings"]:
            name = "{severity}-{kind}".format(**finding)
            if name not in counts:
                (cluster.folder / f"{name}.json").write_text(json.dumps(report))
                sys.stdout.write(f"after {passed:.0f} s: {finding}\n")
            counts[name] += 1
            found.append(finding)
        time.sleep(POLL_SECONDS)
    sys.stdout.write(f"{dict(counts)}\n")
    return found


def test_varied_load_has_no_warning(cluster: Cluster, figure: Figure) -> None:
    minutes = effort.scaled(HEALTHY_MINUTES)
    with mixed_load(cluster.endpoints, VARIED) as done:
        found = findings_during(cluster, 60 * minutes)

    sys.stdout.write(f"{dict(done)}\n")
    assert {finding["kind"] for finding in found if finding["severity"] != "info"} == set()
    assert done.total()
    figure("requests", done.total(), 600 * minutes, at_least=True)


def test_beside_busy_processes_the_only_finding_is_the_lack_of_cpu(cluster: Cluster) -> None:
    with mixed_load(cluster.endpoints, [STEADY]):
        with busy_processes(BUSY_PROCESSES_PER_CORE * len(os.sched_getaffinity(0))):
            found = findings_during(cluster, effort.scaled(BUSY_SECONDS, least=20))
        found += findings_during(cluster, 15)  # the symptoms must not outlast their cause

    assert {finding["kind"] for finding in found} == {"cpu-shortage"}
