"""Seeds of the model test of archiving, and the mutants that it must catch."""

import pytest

from tests.support.backup.model import run_seed
from tests.support.backup.mutants import MUTANTS
from tests.support.seeds import tiered

pytestmark = pytest.mark.thorough
SEEDS = tiered(2, 3, 8)


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"])
@pytest.mark.parametrize("seed", SEEDS)
def test_backup_survives_mistakes(tmp_path, seed, encrypted):
    run_seed(tmp_path, seed, encrypted=encrypted)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(tmp_path, monkeypatch, name):
    changes, finding = MUTANTS[name]
    for change in changes:
        monkeypatch.setattr(*change)

    def run_seeds():
        for seed in range(20):
            (tmp_path / str(seed)).mkdir()
            run_seed(tmp_path / str(seed), seed)

    with pytest.raises(AssertionError, match=finding):
        run_seeds()
