"""Whenever a random fault harms clients, `doctor` says so, and blames the right member."""

import sys
from pathlib import Path

import pytest

from tests.support import effort, netns, seeds
from tests.support.diagnosis.blind import score
from tests.support.diagnosis.blind.trial import run_all
from tests.support.diagnosis.syscalls import needs


@pytest.fixture(autouse=True)
def relaxed_timeouts() -> None:
    """Keep the real timeouts."""


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.alone
def test_harmful_faults_are_detected_and_attributed(tmp_path: Path) -> None:
    needs("strace")
    if reason := netns.unavailable():
        pytest.skip(reason)

    trials = list(run_all(seeds.fresh(effort.scaled(100)), tmp_path, jobs=2))

    passes, totals = score.summary(trials)
    sys.stdout.write("\n".join([*map(score.describe, trials), totals, ""]))
    assert passes, totals
