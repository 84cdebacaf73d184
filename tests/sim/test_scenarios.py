"""A few seeds of each scenario. CI runs more with `make sim`."""

from __future__ import annotations

import pytest

from tests.sim.runs import Run, Runner
from tests.sim.scenarios.catalog import SCENARIOS
from tests.support import effort

pytestmark = pytest.mark.e2e
COSTLY = ("wrong-addresses", "forced-recovery", "strangers", "slow-disks", "wrong-data")


def later_seeds():
    for scenario, listing in SCENARIOS.items():
        first = listing.seeds
        yield from ((scenario, first + n) for n in range(effort.scaled(10 * first)))


@pytest.fixture(scope="module")
def runner():
    with Runner() as running:
        yield running


@pytest.mark.parametrize(
    "scenario", [pytest.param(one, marks=[pytest.mark.long] * (one in COSTLY)) for one in SCENARIOS]
)
def test_the_first_seed_passes(runner, scenario):
    report = runner.run(Run(scenario, 0))

    assert not report.error, report.failure
    assert report.counts["answered KV/Put"]


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "seed"), list(later_seeds()))
def test_the_seeds_after_those_of_ci_pass(runner, scenario, seed):
    """Each seed is a test, because the release check takes a long silence for a hang."""
    effort.record(1, "seeds")
    report = runner.run(Run(scenario, seed))

    assert not report.error, report.failure
