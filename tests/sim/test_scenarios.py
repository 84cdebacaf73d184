"""The seeds of each scenario: a few in the default suite, three in CI, and fresh ones later."""

from collections import Counter, defaultdict

import pytest

from tests.sim.runs import Run, Runner
from tests.sim.scenarios.catalog import CI_SEEDS, SCENARIOS
from tests.support import seeds

pytestmark = pytest.mark.e2e
QUICK = ("elections", "learner-first", "dispute")
"""The default suite runs the first seed of these."""
SEARCHED_SEEDS_MAX = 200


def fresh_seeds(scenario: str) -> range:
    return seeds.fresh(SCENARIOS[scenario].seeds)


@pytest.fixture(scope="module")
def events() -> dict[str, Counter]:
    return defaultdict(Counter)


@pytest.fixture(scope="module")
def run(events):
    def run_seed(scenario: str, seed: int) -> None:
        report = runner.run(Run(scenario, seed))
        assert not report.error, report.failure
        events[scenario].update(report.counts)

    with Runner() as runner:
        yield run_seed


@pytest.mark.parametrize(
    ("scenario", "seed"),
    [
        pytest.param(one, seed, marks=[pytest.mark.long] * bool(seed or one not in QUICK))
        for seed in CI_SEEDS
        for one in SCENARIOS
    ],
)
def test_the_seeds_of_ci_pass(run, scenario, seed):
    run(scenario, seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "seed"), [(one, seed) for one in SCENARIOS for seed in fresh_seeds(one)]
)
def test_fresh_seeds_pass(run, scenario, seed):
    run(scenario, seed)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [name for name, one in SCENARIOS.items() if one.events])
def test_seeds_reach_the_events_that_their_scenario_is_for(run, events, scenario):
    def missing() -> list[str]:
        return [event for event in SCENARIOS[scenario].events if not events[scenario][event]]

    for number in range(SEARCHED_SEEDS_MAX):
        if missing():
            run(scenario, fresh_seeds(scenario).stop + number)

    assert not missing()
