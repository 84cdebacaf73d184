"""The release check covers every slow test, and reports a pass only if it has seen one."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.verify import __main__ as verify
from tests.verify import table
from tests.verify.fingerprint import fingerprint
from tests.verify.results import Result
from tests.verify.suites import ROOT, SUITES, Suite

SLOW = re.compile(r"mark\.slow\b|\btimed: bool")
PASSED = '<testcase name="a"><property name="amount of kills" value="700"/></testcase>'
FAILED = '<testcase name="b"><property name="amount of kills" value="5"/><failure/></testcase>'
LATE = '<testcase name="d"><property name="late" value="2 s"/><failure/></testcase>'
RETRIED = '<testcase name="e"><property name="retried" value="2 s"/></testcase>'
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
        (2 * PASSED, 0, "2 tests, 1,400 kills | passed |"),
        (PASSED + FAILED + SKIPPED, 1, "1 test, 700 kills | **failed:** b |"),
        (PASSED + SKIPPED, 0, r"1 test, 700 kills | **not verified:** 1 skipped (no a\|b here) |"),
        (PASSED + "<testcase/>", 2, "1 test, 700 kills | **failed:** pytest exited with 2 |"),
        ("", 0, "0 tests | **not verified:** not run |"),
        (LATE, 1, "1 test | passed | late: d"),
        (LATE, 2, "1 test | **failed:** pytest exited with 2 | late: d"),
        (LATE.replace("<failure/>", "<failure/><error/>"), 1, "0 tests | **failed:** d |"),
        (RETRIED, 0, "1 test | passed with retries | retried: e"),
        (PASSED.replace("amount of kills", "ratio of put"), 0, "1 test | passed | put 700.00"),
    ],
)
def test_a_report_becomes_a_row(tmp_path: Path, cases: str, exit_code: int, cells: str) -> None:
    (tmp_path / "report").write_text(f"<testsuite>{cases}</testsuite>")
    result = Result()

    result.add_report(tmp_path / "report", exit_code)

    assert table.format_table({SUITES[0]: result}).endswith(f"| {cells} |\n")
    assert result.is_verified == ("passed" in cells)


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        ({"costs": Result(passed=1, late=["a"])}, 0),
        ({"grafana": Result(skip_reasons=["no image"])}, 0),
        ({"grafana": Result(failures=["a"])}, verify.FAILED),
        ({"kills": Result(passed=1, skip_reasons=["no Go"])}, verify.NOT_VERIFIED),
        ({"speed": Result(passed=1, late=["a"])}, verify.SLOWER),
        ({"speed": Result(passed=1, late=["a"]), "kills": Result(failures=["b"])}, verify.FAILED),
    ],
)
def test_the_exit_code_tells_a_fault_from_a_regression(changed, code: int) -> None:
    results = {suite: changed.get(suite.name, Result(passed=1)) for suite in SUITES}

    assert verify.exit_code(results) == code


@pytest.mark.e2e
def test_everything_but_the_table_changes_the_fingerprint(tmp_path: Path, monkeypatch) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    monkeypatch.setattr(table, "PAGE", tmp_path / "docs/testing.md")
    seen = []
    for name in ("kv/a.py", "tests/support/a.py", "README.md", "docs/testing.md"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        for text in "ab":
            (tmp_path / name).write_text(text + table.BEGIN + table.END)
            seen.append(fingerprint(tmp_path))

    table.PAGE.write_text(table.page_with("new results"))

    assert len(set(seen)) == len(seen)
    assert fingerprint(tmp_path) == seen[-1]


def test_a_second_run_resumes_unless_a_file_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing, skipping, *_ = SUITES
    results = {failing: Result(failures=["a"]), skipping: Result(passed=1, skip_reasons=["no Go"])}
    runs, codes = [], []

    def run_all(suites, folder, share, done):
        runs.append(suites)
        for suite in suites:
            done(suite, results.pop(suite, Result(passed=1)))

    page = tmp_path / "page.md"
    page.write_text(table.PAGE.read_text())
    monkeypatch.setattr(table, "PAGE", page)
    monkeypatch.setattr(verify, "run_all", run_all)
    monkeypatch.setattr(verify.needs, "missing", list)

    for files in "aab":
        monkeypatch.setattr(verify, "fingerprint", lambda root, files=files: files)
        codes.append(verify.main([f"--state={tmp_path}"]))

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
