"""The release check covers every slow test, and reports a pass only if it has seen one."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.verify import __main__ as verify
from tests.verify import table
from tests.verify.results import Result
from tests.verify.suites import ROOT, SUITES, Suite

SLOW = re.compile(r"mark\.slow\b")
PASSED = '<testcase name="a"><property name="amount of kills" value="700"/></testcase>'
FAILED = '<testcase name="b"><property name="amount of kills" value="5"/><failure/></testcase>'
SKIPPED = '<testcase name="c"><skipped message="no a|b&#10;here"/></testcase>'


def test_every_module_with_slow_tests_is_in_one_suite() -> None:
    listed = [path for suite in SUITES for path in suite.files()]
    slow = {path for path in ROOT.glob("tests/**/test_*.py") if SLOW.search(path.read_text())}

    assert len(listed) == len(set(listed))
    assert slow
    assert slow - set(listed) == set()


@pytest.mark.parametrize(
    ("cases", "exit_code", "cells"),
    [
        (2 * PASSED, 0, "2 tests, 1,400 kills | passed"),
        (PASSED + FAILED + SKIPPED, 1, "1 test, 700 kills | **failed:** b"),
        (PASSED + SKIPPED, 0, r"1 test, 700 kills | **not verified:** 1 skipped (no a\|b here)"),
        (PASSED + "<testcase/>", 2, "1 test, 700 kills | **failed:** pytest exited with 2"),
        ("", 0, "0 tests | **not verified:** not run"),
    ],
)
def test_a_report_becomes_a_row(tmp_path: Path, cases: str, exit_code: int, cells: str) -> None:
    (tmp_path / "report").write_text(f"<testsuite>{cases}</testsuite>")
    result = Result()

    result.add_report(tmp_path / "report", exit_code)

    assert table.format_table({SUITES[0]: result}).endswith(f"| {cells} |\n")
    assert result.is_verified == cells.endswith("passed")


def test_a_second_run_resumes_unless_the_product_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing, skipping, *_ = SUITES
    results = {failing: Result(failures=["a"]), skipping: Result(passed=1, skip_reasons=["no Go"])}
    runs, products = [], iter("aab")

    def run_all(suites, folder, share, done):
        runs.append(suites)
        for suite in suites:
            done(suite, results.pop(suite, Result(passed=1)))

    page = tmp_path / "page.md"
    page.write_text(table.PAGE.read_text())
    monkeypatch.setattr(table, "PAGE", page)
    monkeypatch.setattr(verify, "run_all", run_all)
    monkeypatch.setattr(verify, "product_digest", lambda: next(products))
    monkeypatch.setattr(verify, "product_commit", lambda: "abc")
    monkeypatch.setattr(verify.needs, "missing", list)

    codes = [verify.main([f"--state={tmp_path}"]) for _ in range(3)]

    assert runs == [list(SUITES), [skipping], list(SUITES)]
    assert codes == [verify.FAILED, verify.FAILED, 0]
    assert page.read_text().count("| 1 test | passed |") == len(SUITES)


@pytest.mark.e2e
def test_a_suite_that_exceeds_its_time_is_stopped_and_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verify, "SUITE_SECONDS_MAX", 0)
    monkeypatch.setattr(verify, "TEARDOWN_SECONDS", 0.1)
    suite, results = Suite("endless", "", "sim"), {}

    verify.run_all([suite], tmp_path, 1.0, results.__setitem__)

    assert table.verdict(results[suite]).startswith("**failed:** stopped after")
