"""For each of many faults, the first finding names its member and cause, and clears afterwards."""

import sys
from pathlib import Path
from typing import Final

import pytest

from tests.compat.upgrade.releases import install
from tests.support.diagnosis import table
from tests.support.diagnosis.cases import CASES
from tests.support.diagnosis.lab import Lab, Report, faults_in, watch
from tests.support.figures import Figure

FOUND_SECONDS: Final = 15.0


@pytest.fixture(autouse=True)
def relaxed_timeouts() -> None:
    """Keep the real timeouts, because this test is about actors that do not answer."""


@pytest.mark.slow
@pytest.mark.alone  # `doctor` would report the load of others
@pytest.mark.e2e
@pytest.mark.parametrize("name", CASES)
def test_first_finding_names_the_fault(
    tmp_path: Path, request: pytest.FixtureRequest, name: str, figure: Figure
) -> None:
    case = CASES[name]
    with Lab(tmp_path, lambda version: install(version, tmp_path / "release")) as lab:
        steps = case.steps(lab)
        member, words = next(steps)
        lab.callback(steps.close)

        def is_right(report: Report) -> bool:
            return any(
                (first["kind"], first["member"]) == (case.kind.label, member)
                and first["severity"] in case.severity.split(" or ")
                and words in first["cause"]
                for first in faults_in(report)[:1]
            )

        report, found_after = watch(lab.examine, is_right, 4 * FOUND_SECONDS)
        assert found_after is not None, f"no {case.kind.label} of {member}: {report['findings']}"
        figure("time to the finding, s", found_after, FOUND_SECONDS)
        sys.stdout.write(f"{report['verdict']['text']}\n")  # shown by `pytest -rP`
        assert next(steps, None) is None
        clear_after = lab.wait_until_healthy()

    if request.config.getoption("--rewrite"):
        table.write_row(case, faults_in(report)[0], found_after, clear_after)


def test_manual_has_a_row_for_each_fault() -> None:
    """If not, run the test above with `-m 'slow or long' --rewrite`."""
    starts = [" |".join(row.split(" |")[:2]) + " |" for row in table.rows(table.PAGE.read_text())]

    assert starts == list(map(table.start_of_row, CASES.values()))
