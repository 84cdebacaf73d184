"""--manage-space in a seeded model of small volumes, and the mutants that the model must catch."""

import pytest

from tests.support import effort
from tests.support.policy.space_model import MIB, Model
from tests.support.seeds import fresh
from trouped.policy.space import SpacePolicy, SteadyClock
from trouped.policy.volume import Volume

SEEDS = range(12)
MUTANTS = {
    "ignores the disk": (Volume, "database_limit_bytes", 1 << 60, "refused|filled its disk"),
    "ignores the SQLite WAL": (Volume, "sqlite_wal_limit_bytes", 256 * MIB, "refused|filled"),
    "compacts only near the quota": (SpacePolicy, "target_bytes", lambda *_: 1 << 31, "refused"),
    "never raises the alarm": (Volume, "is_mostly_own", False, "filled its disk"),
    "raises the alarm for other files": (Volume, "is_mostly_own", True, "stopped the cluster"),
    "trusts its clock": (SteadyClock, "advance", lambda _, reading: reading, "window|refused"),
}


def run(seeds):
    for seed in seeds:
        try:
            Model(seed).run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.thorough
@pytest.mark.parametrize(
    "seeds", [SEEDS, pytest.param(fresh(effort.scaled(288)), marks=pytest.mark.slow)]
)
def test_writes_go_on_and_the_window_is_kept(seeds):
    run(seeds)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(name, monkeypatch):
    *change, symptom = MUTANTS[name]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError, match=symptom):
        run(SEEDS)
