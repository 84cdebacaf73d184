"""Each figure of the replicas' benchmark can be measured."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.replicas import FIGURES, Row, render

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


@pytest.mark.e2e
@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces and cgroups need root")
@pytest.mark.parametrize(
    "figure",
    [  # thousands of services must register within the TTL of their leases
        pytest.param(name, marks=[pytest.mark.alone] * (name == "fleet")) for name in FIGURES
    ],
)
def test_a_figure_is_measured_without_and_with_replicas(figure: str) -> None:
    # The default share means 5,400 services, whose renewals alone can saturate two slow cores.
    command = [sys.executable, "-m", "benchmarks.replicas", "--quick", "--share=0.03", figure]

    row = subprocess.check_output(command, cwd=ROOT, text=True).strip().splitlines()[-1]

    # On a slow machine, the largest sustained fleet may be 0.
    figures = [float(cell.replace(",", "")) for cell in row.split("|")[2:4]]
    assert figure == "fleet" or min(figures) > 0


def test_the_table_has_no_ratio_if_the_voters_sustain_no_fleet() -> None:
    rows = render([Row("a", 2000, 3000), Row("b", 0, 3000)]).splitlines()[2:]

    assert rows == ["| a | 2,000 | 3,000 | 1.50 |", "| b | 0.00 | 3,000 | none |"]
