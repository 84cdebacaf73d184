"""The fault matrix: measured effects match the declared ones, and deviations are detected."""

from pathlib import Path

import pytest

from tests.support.actors.declared_effects import cluster_summary, is_wrong_at_any_speed, summary
from tests.support.figures import Figure
from trouped.cli.troupectl import run
from trouped.scenario.matrix.cell import Cell
from trouped.scenario.matrix.declared import (
    ACTORS,
    ALL,
    DISK,
    EITHER,
    ENDING,
    FAULTS,
    FSYNC_FAIL,
    FSYNC_SLOW,
    ROLES,
    STORM,
    ZYGOTE_FAULTS,
    all_rows,
    declared,
    exit_code_declared,
)
from trouped.scenario.matrix.run import measure_all
from trouped.scenario.matrix.table import row
from trouped.supervisor.faults.injection import SYNCING
from trouped.supervisor.root import ZYGOTE
from trouped.supervisor.tree import children


def table(cells: list[Cell]) -> str:
    return "\n".join(map(row, cells))


def cell(actor: str = "applier", fault: str = "kill", put: float = 0.0, error: str = "") -> Cell:
    added = dict.fromkeys(ALL, 0.0) | {"put": put}
    errors: dict[str, set[str]] = {subject: set() for subject in ALL}
    return Cell(actor, fault, added, errors | {"put": {error} if error else set()})


def changed(**fields: object) -> Cell:
    found = cell()
    for name, value in fields.items():
        setattr(found, name, value)
    return found


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.parametrize("role", ROLES)
def test_every_cell_is_as_declared(role: str, tmp_path: Path, figure: Figure) -> None:
    found = list(measure_all(tmp_path, all_rows(role), role))

    assert [one for one in found if is_wrong_at_any_speed(one)] == []
    figure(
        f"{role}: faults with another delay than declared",
        sum(bool(one.wrong()) for one in found),
        0,
    )


def test_every_actor_and_every_fault_has_a_row() -> None:
    rows = all_rows()

    many = len(ACTORS) * len(FAULTS) + len(ZYGOTE_FAULTS) + len(DISK) + len(SYNCING) + len(ENDING)
    assert len(rows) == len(set(rows)) == many
    assert {actor for actor, fault in rows if fault == STORM} == {
        spec.name for spec in (*children(1), ZYGOTE)
    }
    for fault in (FSYNC_SLOW, FSYNC_FAIL):
        measured = {actor for actor, row in rows if row == fault} - {"disk"}
        assert measured == set(SYNCING)


def test_each_actor_that_cannot_start_has_its_own_exit_code() -> None:
    codes = [exit_code_declared(actor, fault) for actor, fault in ENDING if fault == STORM]

    assert len(codes) == len(set(codes))
    assert None not in codes
    assert 0 not in codes


def test_a_cell_is_one_class_unless_a_reason_is_given() -> None:
    rows = [(actor, fault, subject) for actor, fault in all_rows() for subject in ALL]

    assert {row for row in rows if len(declared(*row)) == 2} == set(EITHER)
    assert all(len(declared(*row)) in (1, 2) for row in rows)
    assert all(reason for _, reason in EITHER.values())


@pytest.mark.parametrize(
    ("found", "said"),
    [
        (cell(put=0.4), "put: ≤ 1 s (0.40 s), declared none"),
        (cell(put=1.2), "put: ≤ 5 s (1.20 s), declared none"),
        (cell(put=7.0), "put: > 5 s"),
        (cell(error="UNAVAILABLE"), "put: errors (UNAVAILABLE)"),
        (cell("applier", "freeze", put=0.1), "put: none (0.10 s), declared ≤ 5 s"),
        (cell("applier", STORM), "put: none (0.00 s), declared ended"),
        (cell("applier", STORM), "exit code None"),
        (cell("raft-node", "kill"), "0 elections"),
        (changed(data="lost: 3"), "data: lost: 3"),
        (changed(elections=2), "2 elections"),
        (cell(error="RESOURCE_EXHAUSTED"), "put: refused (RESOURCE_EXHAUSTED), declared none"),
        (cell("disk", "disk-full"), "put: none (0.00 s), declared refused"),
        (cell("disk", "disk-full", error="UNAVAILABLE"), "put: errors"),
        (changed(exit_code=74), "put: ended"),
        (changed(exit_code=74), "exit code 74"),
    ],
)
def test_effect_that_differs_from_the_declared_one_is_reported(found: Cell, said: str) -> None:
    assert any(said in wrong for wrong in found.wrong()), found.wrong()


def test_effect_that_matches_the_declared_one_is_not_reported() -> None:
    ended = changed(fault=STORM, elections=1, exit_code=82)

    assert ended.wrong() == []
    assert cell().wrong() == []
    assert cell("applier", "freeze", put=4.2).wrong() == []
    assert cell("disk", "disk-full", error="RESOURCE_EXHAUSTED").wrong() == []


@pytest.mark.parametrize(
    "wrong",
    [
        changed(data="a write is lost"),
        changed(exit_code=1),
        cell(error="INTERNAL"),
        cell(error="DEADLINE_EXCEEDED"),
    ],
)
def test_a_wrong_answer_is_a_failure_but_a_slow_one_is_not(wrong: Cell) -> None:
    assert is_wrong_at_any_speed(wrong)
    assert not is_wrong_at_any_speed(cell(put=3.0))


def test_the_table_shows_the_declared_beside_the_measured() -> None:
    text = table(
        [
            cell(),
            cell("lessor", "kill", put=0.4),
            cell("applier", "freeze", put=4.2),
            cell("gateway-0", "kill", error="UNAVAILABLE"),
            changed(fault=STORM, elections=1, exit_code=82),
        ]
    )

    assert "| applier | kill | none | none |" in text
    assert "| lessor | kill | **0.40 s** (none) | none |" in text
    assert "| applier | freeze 5 s | 4.20 s (≤ 5 s) | none |" in text
    assert "| gateway-0 | kill | errors (none or errors) | none (none or errors) |" in text
    assert "| applier | crash at every start, exit code 82 | ended | ended |" in text


@pytest.mark.parametrize("written", [summary, cluster_summary])
def test_the_guide_contains_the_declared_effects(written) -> None:
    """If this fails, paste the output of `written()` between the two markers."""
    guide = (Path(__file__).parents[3] / "docs" / "observe" / "isolation.md").read_text()

    assert f"<!-- declared -->\n{written()}<!-- /declared -->\n" in guide


@pytest.mark.slow
@pytest.mark.e2e
def test_the_command_measures_a_leader_and_a_follower(capsys: pytest.CaptureFixture[str]) -> None:
    code = run(["fault-matrix", "--role=leader,follower", "--actor=gateway-0", "--fault=kill"])

    out, err = capsys.readouterr()
    rows = [line.split(" | ") for line in out.splitlines() if line.startswith("| gateway-0")]
    assert [(found[5], found[-1]) for found in rows] == [("errors", "exact |")] * 2  # the watch
    assert code == ("**" in out) == bool(err)  # a busy machine can add delays


def test_the_command_names_the_choices_for_a_typo(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["fault-matrix", "--role=lader"]) == 2
    assert "there are single, leader, follower" in capsys.readouterr().err
