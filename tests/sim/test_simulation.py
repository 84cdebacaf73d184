"""Runs seeds of the simulation, and checks that it catches every mutant."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import pytest

from tests.sim.cluster import Cluster, run_seed
from tests.sim.histories import Restoring
from tests.sim.mistakes import LeavesTheFlagOn, Mistakes, MistypesAddresses
from tests.sim.mutants import MUTANTS, Change, planted
from tests.sim.replacement import LosesItsMajority, Replacing, StartsEmpty
from tests.sim.stale_tail import ReturnsWithAStaleTail
from tests.sim.stalls import (
    AllDisksAreSlow,
    LeaderKeepsOneFollower,
    LeaderStalls,
    LosesAcknowledgements,
)
from tests.sim.wrong_data import RestoredApart, WrongData
from tests.support import effort
from tests.support.seeds import some
from trouped.actors.transport.state_check import StateCheck

pytestmark = pytest.mark.thorough

FAILED_ONCE: Final = [
    int(line.split()[0])
    for line in (Path(__file__).parent / "seeds" / "failed.txt").read_text().splitlines()
    if line and not line.startswith("#")
]
MUTANT_SEEDS_MAX: Final = 500
QUICK: Final = {
    "commit_without_quorum": 19,
    "commits_beyond_the_match": 0,
    "joiners_keep_the_old_id": 0,
    "a_majority_founds_a_cluster": 0,
    "the_token_is_ignored": 2,
    "every_start_forces_a_new_cluster": 2,
    "a_forgotten_flag_counts_as_new": 2,
    "origins_are_ignored": 0,
    "copies_are_not_looked_up": 0,
    "reads_before_the_first_commit": 10,
    "changes_of_members_are_not_looked_up": 38,
    "stalled_leaders_stay": 2,
    "slow_followers_are_impatient": 20,
}
"""Mutants of the default run, with a seed that caught each: it is tried before the others."""
LONG: Final = ("copies_are_not_looked_up", "reads_before_the_first_commit")
"""Those of them that take too long for the default suite."""
FIRST_SEEDS: Final = QUICK | {
    "votes_before_fsync": 70,
    "reads_without_a_round": 281,
    "no_log_matching": 41,
    "read_ids_begin_anew": 91,
    "a_selected_follower_counts_as_confirming": 281,
}
"""Adds such seeds for mutants whose search takes minutes. `pytest -rP` shows the current ones."""


class ByTransports(Cluster):
    """A cluster without direct connections, so messages can be duplicated and reordered."""

    direct_links = False
    reads_back = False


class Directly(Cluster):
    """A cluster with direct connections, which falls back to the transport while one is down."""

    direct_links = True
    reads_back = False


class ReadsBack(Cluster):
    """A cluster whose members fall behind, and catch up from the Raft log on disk."""

    reads_back = True
    sizes = (3, 5)
    faults = ("leave_behind", "isolate_leader", "lose_power", "lose_power_soon", "weather")


class LosesItsLog(ByTransports):
    """A cluster that loses unsynced Raft log entries, but keeps checkpointed data."""

    sizes = (3,)
    faults = ("slow_disk", "slow_disk", "lose_power", "lose_power_soon", "leave_behind")


class AloneWithALearner(ByTransports):
    """The leader is the only voter."""

    sizes = (1,)
    faults = ("freeze", "freeze", "weather")


class NewGateways(ByTransports):
    """A cluster whose gateways restart while responses are in flight."""

    sizes = (1, 3, 3)
    faults = ("echo", "kill_actor", "weather", "isolate_leader")


RARE: Final = {
    "requests_vouch_for_everybody": LeaderKeepsOneFollower,
    "empty_appends_are_never_acknowledged": LosesAcknowledgements,
    "commits_beyond_the_match": ReturnsWithAStaleTail,
    "applied_before_durable": LosesItsLog,
    "reads_of_the_only_voter_beside_learners": AloneWithALearner,
    "read_ids_begin_anew": NewGateways,
    "joiners_keep_the_old_id": Replacing,
    "a_majority_founds_a_cluster": LosesItsMajority,
    "live_members_are_replaced": Replacing,
    "stalled_leaders_stay": LeaderStalls,
    "slow_followers_are_impatient": AllDisksAreSlow,
    "the_token_is_ignored": MistypesAddresses,
    "every_start_forces_a_new_cluster": LeavesTheFlagOn,
    "a_forgotten_flag_counts_as_new": LeavesTheFlagOn,
    "origins_are_ignored": Restoring,
    "origins_have_no_random_part": Restoring,
}
"""Mutants that rarely or never show in the plain cluster, with clusters in which they do."""


@pytest.mark.long
@pytest.mark.parametrize("seed", some(sorted({*range(4), *FAILED_ONCE}), 2))
@pytest.mark.parametrize("make", [ByTransports, Directly])
def test_a_bad_world_breaks_nothing_and_the_cluster_recovers(
    seed: int, make: type[Cluster]
) -> None:
    report = run_seed(seed, make=make)

    assert not report.error, report.error
    assert report.operations


@pytest.mark.parametrize("make", [pytest.param(ByTransports, marks=pytest.mark.long), Directly])
def test_a_seed_replays_exactly(make: type[Cluster]) -> None:
    first, second = (run_seed(2, tracing=True, make=make) for _ in range(2))

    assert first.log
    assert not first.error
    assert bool(first.points["connection made"]) == (make is Directly)
    assert first.log == second.log
    assert first.events == second.events


@pytest.mark.slow
@pytest.mark.parametrize("block", range(effort.scaled(20)))
def test_many_bad_worlds(block: int) -> None:
    effort.record(100, "seeds")
    for seed in range(100 * block, 100 * block + 100):
        report = run_seed(seed)

        assert not report.error, f"seed {seed}: {report.error}"


@pytest.mark.parametrize("wanted", [1, pytest.param(8, marks=pytest.mark.long)])
def test_members_that_lose_their_disks_replace_themselves(wanted: int) -> None:
    lost = 0
    for seed in range(100):
        report = run_seed(seed, make=Replacing)
        assert not report.error, f"seed {seed}: {report.error}"
        lost += report.faults["disk lost"]
        if lost >= wanted:
            return
    pytest.fail(f"only {lost} disks were lost")


@pytest.mark.parametrize("make", [StartsEmpty, LosesItsMajority])
def test_members_found_a_cluster_only_if_none_has_data(make: type[Cluster]) -> None:
    report = run_seed(0, make=make)

    assert bool(report.points["cluster founded"]) == (make is StartsEmpty)
    assert not report.error, report.error


@pytest.mark.slow
@pytest.mark.parametrize("block", range(effort.scaled(10)))
def test_many_worlds_with_lost_disks(block: int) -> None:
    effort.record(50, "seeds")
    for seed in range(50 * block, 50 * block + 50):
        report = run_seed(seed, make={0: LosesItsMajority, 1: StartsEmpty}.get(seed % 5, Replacing))

        assert not report.error, f"seed {seed}: {report.error}"


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 6))]
)
@pytest.mark.parametrize(
    "make", [LeaderStalls, pytest.param(AllDisksAreSlow, marks=pytest.mark.long)]
)
def test_a_leader_is_replaced_only_if_it_alone_stalls(make: type[Cluster], seed: int) -> None:
    report = run_seed(seed, make=make)

    assert not report.error, report.error


@pytest.mark.parametrize("wanted", [1, pytest.param(8, marks=pytest.mark.long)])
def test_followers_catch_up_from_the_disk(wanted: int) -> None:
    for seed in range(100):
        report = run_seed(seed, make=ReadsBack)
        assert not report.error, f"seed {seed}: {report.error}"
        wanted -= bool(report.points["entries read back"])
        if not wanted:
            return
    pytest.fail("too few seeds read entries back")


def test_a_stale_tail_is_never_committed() -> None:
    report = run_seed(QUICK["commits_beyond_the_match"], make=ReturnsWithAStaleTail)

    assert not report.error, report.error
    assert report.faults["append shortened"]


@pytest.mark.long
@pytest.mark.parametrize("make", [LeaderKeepsOneFollower, LosesAcknowledgements])
def test_the_real_code_passes_the_scenarios_of_rare_mutants(make: type[Cluster]) -> None:
    report = run_seed(0, make=make)

    assert not report.error, report.error


@pytest.mark.parametrize(
    ("make", "point"),
    [
        (MistypesAddresses, "request from another cluster"),
        pytest.param(LeavesTheFlagOn, "--force-new-cluster had no effect", marks=pytest.mark.long),
        (RestoredApart, "keys rehashed"),
        (Restoring, "stranger stopped"),
        pytest.param(Mistakes, "rolled-back member stopped", marks=pytest.mark.long),
    ],
)
def test_the_mistakes_of_operators_lose_nothing(make: type[Cluster], point: str) -> None:
    for seed in range(100):
        report = run_seed(seed, make=make)
        assert not report.error, f"seed {seed}: {report.error}"
        if report.points[point]:
            return
    pytest.fail(f"no seed reached the point: {point}")


def test_wrong_data_is_served_for_long_only_without_the_check() -> None:
    reports = (run_seed(seed, make=WrongData) for seed in range(100))
    report = next(one for one in reports if one.error or one.points["wrong read served"])
    assert not report.error, f"seed {report.seed}: {report.error}"

    with planted([(StateCheck, "act", lambda *_: None)]):
        assert "wrong reads go on" in run_seed(report.seed, make=WrongData).error


def caught_at(mutant: Callable[[], list[Change]], seeds: Iterable[int]) -> int | None:
    make = RARE.get(mutant.__name__, ByTransports)
    with planted(mutant()):
        for seed in seeds:
            if error := run_seed(seed, make=make).error:
                assert not error.startswith(("AttributeError", "TypeError")), "an outdated mutant"
                return seed
    return None


@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param(m, marks=[pytest.mark.long] if m.__name__ in LONG else [])
        for m in MUTANTS
        if m.__name__ in QUICK
    ],
)
def test_a_broken_core_is_caught_soon(mutant: Callable[[], list[Change]]) -> None:
    assert caught_at(mutant, (QUICK[mutant.__name__], *range(100))) is not None


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS)
def test_every_broken_core_is_caught(mutant: Callable[[], list[Change]]) -> None:
    first = FIRST_SEEDS.get(mutant.__name__, 0)
    found = caught_at(mutant, dict.fromkeys((first, *range(MUTANT_SEEDS_MAX))))

    effort.record(1, "mutants")
    assert found is not None
    print(f"{mutant.__name__}: seed {found}")  # noqa: T201
