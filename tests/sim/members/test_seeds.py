"""CI's seeds of the simulation of whole members."""

from __future__ import annotations

import os

import pytest

from tests.sim.members.coverage import coverage
from tests.sim.members.runs import failure, run_seeds

pytestmark = [pytest.mark.e2e, pytest.mark.long]
SEEDS = range(16)


@pytest.fixture(scope="module")
def reports():
    environ = os.environ | {"PYTHONHASHSEED": "1"}
    return {report["seed"]: report for report in run_seeds(SEEDS, "coverage", environ)}


def test_the_seeds_pass(reports):
    failures = "\n".join(filter(None, (failure(reports[seed]) for seed in SEEDS)))

    assert not failures, failures


def test_the_seeds_enter_most_functions_of_each_actor(reports):
    entered = {name for report in reports.values() for name in report["entered"]}
    shares = {actor: sum(hit.values()) / len(hit) for actor, hit in coverage(entered).items()}

    assert min(shares.values()) >= 0.7, shares


def test_a_seed_repeats_its_trace_with_another_hash_seed(reports):
    for again in run_seeds([0, 1], "trace", os.environ | {"PYTHONHASHSEED": "2"}):
        assert again["digest"] == reports[again["seed"]]["digest"]
        assert any('raft-node -> applier {"Apply"' in line for line in again["trace"])
