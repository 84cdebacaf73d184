"""The output and exit status of `python -m tests.sim`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from tests.sim import __main__ as command
from tests.sim.cluster import Report


def ran(seed: int) -> Report:
    """Return the report of a seed that met every situation."""
    return Report(seed, seconds=9.0, faults=Counter(cut=2), points=Counter(command.POINTS))


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[..., int]:
    """Run the command over seeds that take no time."""

    def run(*arguments: str, seed: Callable[[int], Report] = ran) -> int:
        monkeypatch.setattr(command, "run_seed", lambda number, **_: seed(number))
        return command.main(arguments)

    return run


def test_all_seeds_run_and_are_summed_up(
    run: Callable[..., int], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("--seeds", "5..15") == 0

    told = capsys.readouterr().out
    assert "       20 cut\n" in told
    assert "points not reached: none" in told
    assert "10 seeds, " in told
    assert " a second, 0.025 simulated hours, 0 failed, 0 histories undecided" in told


def test_a_seed_range_that_runs_out_of_time_is_a_failure(run: Callable[..., int]) -> None:
    assert run("--seeds", "0..10", "--minutes", "0") == 1


def test_an_open_seed_range_ends_when_time_runs_out(run: Callable[..., int]) -> None:
    assert run("--seeds", "0..", "--minutes", "0.001") == 0


def test_a_seed_that_fails_is_a_failure(
    run: Callable[..., int], capsys: pytest.CaptureFixture[str]
) -> None:
    def fails(seed: int) -> Report:
        return Report(seed, error="broken" if seed == 3 else "")

    assert run("--seeds", "0..10", seed=fails) == 1
    assert "make sim SEED=3" in capsys.readouterr().out


@pytest.mark.parametrize(("seeds", "status"), [(command.LONG_RUN, 1), (command.LONG_RUN - 1, 0)])
def test_a_long_run_must_reach_every_coverage_point(
    run: Callable[..., int], seeds: int, status: int
) -> None:
    assert run("--seeds", f"0..{seeds}", seed=Report) == status


def test_histories_that_were_not_judged_are_counted(
    run: Callable[..., int], capsys: pytest.CaptureFixture[str]
) -> None:
    run("--seeds", "0..10", seed=lambda seed: Report(seed, undecided=seed % 2 == 0))

    assert "5 histories undecided" in capsys.readouterr().out
