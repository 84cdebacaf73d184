"""The release check covers every slow test, and reports a pass only if it has seen one."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support import repeating
from tests.verify import __main__ as verify
from tests.verify import table
from tests.verify.fingerprint import Checkout
from tests.verify.results import Result
from tests.verify.suites import ROOT, SUITES, Suite

pytestmark = pytest.mark.slow
PASSED = '<testcase name="a"><property name="amount of kills" value="700"/></testcase>'
FAILED = '<testcase name="b"><property name="amount of kills" value="5"/><failure/></testcase>'
SKIPPED = '<testcase name="c"><skipped message="no a|b&#10;here"/></testcase>'
FAILING_TEST = """
import os, pathlib, random, tempfile, pytest
from trouped.pytest_trouped.member import Member

README = pathlib.Path("README.md").read_text()

@pytest.mark.slow
def test_it():
    choice = random.random()
    with tempfile.TemporaryDirectory() as folder, Member(pathlib.Path(folder)):
        os.write(2, b"the cause".upper())
        pytest.fail(f"chose {choice}")
"""


@pytest.mark.parametrize("marks", ["slow and alone", "slow and not alone"])
def test_every_slow_test_is_in_one_suite(marks: str) -> None:
    listed = [path for suite in SUITES if suite.marks == marks for path in suite.files()]

    assert sorted(listed) == sorted(ROOT.glob("tests/**/test_*.py"))


def test_the_manual_says_what_each_suite_establishes() -> None:
    rows = "".join(f"| `{suite.name}` | {suite.guarantee} |\n" for suite in SUITES)

    assert f"|---|---|\n{rows}\n" in (ROOT / "docs/internals/testing.md").read_text()


@pytest.mark.parametrize(
    ("cases", "exit_code", "cells"),
    [
        (2 * PASSED, 0, "2 tests, 1,400 kills | passed |"),
        (PASSED + FAILED + SKIPPED, 1, "1 test, 700 kills | **failed:** b |"),
        (PASSED + SKIPPED, 0, r"1 test, 700 kills | **not verified:** 1 skipped (no a\|b here) |"),
        (PASSED + "<testcase/>", 2, "1 test, 700 kills | **failed:** pytest exited with 2 |"),
        ("", 0, "0 tests | **not verified:** not run |"),
    ],
)
def test_a_report_becomes_a_row(tmp_path: Path, cases: str, exit_code: int, cells: str) -> None:
    (tmp_path / "report").write_text(f"<testsuite>{cases}</testsuite>")
    result = Result()

    result.add_report(tmp_path / "report", exit_code)

    assert table.format_table({SUITES[0]: result}).endswith(f"| {cells} | |\n")
    assert result.is_verified == ("passed" in cells)


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        ({"grafana": Result(skip_reasons=["no image"])}, 0),
        ({"grafana": Result(failures=["a"])}, verify.FAILED),
        ({"kills": Result(passed=1, skip_reasons=["no Go"])}, verify.NOT_VERIFIED),
    ],
)
def test_the_exit_code_tells_a_fault_from_a_missing_check(changed, code: int) -> None:
    results = {suite: changed.get(suite.name, Result(passed=1)) for suite in SUITES}

    assert verify.exit_code(results) == code


@pytest.mark.e2e
def test_a_checkout_has_its_commit_and_uncommitted_files(tmp_path: Path) -> None:
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@localhost"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-qm.", "--allow-empty", "--no-gpg-sign"], check=True)
    seen = [Checkout.read(tmp_path)]
    for text in "ab":
        (tmp_path / "a.py").write_text(text)
        seen.append(Checkout.read(tmp_path))

    assert len({checkout.fingerprint(1, ()) for checkout in seen}) == 3
    assert seen[1].commit == f"{seen[0].commit} with changes"


def test_a_second_run_repeats_only_what_a_change_can_affect(tmp_path, monkeypatch, capsys) -> None:
    failing, skipping, reading, *_ = SUITES
    results = {failing: Result(failures=["a"]), skipping: Result(passed=1, skip_reasons=["no Go"])}
    files, runs = {"a.py": "", "read.md": "", "unread.md": ""}, []

    def run_all(suites, folder, share, done):
        runs.append(suites)
        for suite in suites:
            prose = ["read.md"] if suite is reading else []
            done(suite, results.pop(suite, Result(passed=1, prose=prose)))

    def run_after_editing(*names):
        files.update(dict.fromkeys(names, "edited"))
        return verify.main([f"--state={tmp_path}"]), runs.pop()

    monkeypatch.setattr(verify, "run_all", run_all)
    monkeypatch.setattr(verify.needs, "missing", list)
    monkeypatch.setattr(Checkout, "read", lambda root: Checkout("abc123", files))

    assert run_after_editing() == (verify.FAILED, list(SUITES))
    assert run_after_editing() == (verify.FAILED, [skipping])
    assert run_after_editing("unread.md") == (verify.FAILED, [])
    assert run_after_editing("read.md") == (verify.FAILED, [reading])
    assert run_after_editing("new.md") == (verify.FAILED, [reading])
    capsys.readouterr()
    assert run_after_editing("a.py") == (0, list(SUITES))
    assert capsys.readouterr().out.count("| 1 test | passed | abc123 | ") == len(SUITES)
    verify.main([f"--state={tmp_path}", reading.name, failing.name])
    assert runs == [[reading, failing]]


@pytest.mark.e2e
def test_a_failure_keeps_its_log_and_a_seed_that_repeats_it(tmp_path: Path, monkeypatch) -> None:
    (sample := tmp_path / "test_it.py").write_text(FAILING_TEST)
    arguments = [sample, "-p", "tests.support.repeating", f"--rootdir={ROOT}"]
    monkeypatch.setattr(Suite, "files", lambda _: arguments)
    choices = []
    for workers in (0, 1):
        suite, results = Suite("sample", "", "", workers=workers), {}

        verify.run_all([suite], tmp_path, 1.0, results.__setitem__)

        assert (results[suite].failures, results[suite].prose) == (["test_it"], ["README.md"])
        (log,) = tmp_path.glob("sample/*/*m1.log")
        assert "raft-node" in log.read_text()
        failure = log.with_name("failure.txt").read_text()
        assert failure.startswith(f"{repeating.VARIABLE}={repeating.SEED} ")
        assert "THE CAUSE" in failure
        choices.append(re.search(r"chose 0\.\d+", failure)[0])

    assert choices[0] == choices[1]
    assert len(list(tmp_path.glob("sample*/*/failure.txt"))) == 2


@pytest.mark.e2e
def test_a_suite_that_exceeds_its_time_is_stopped_and_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verify, "SILENT_SECONDS_MAX", 0)
    monkeypatch.setattr(verify, "TEARDOWN_SECONDS", 0.1)
    suite, results = Suite("endless", "", "sim"), {}

    verify.run_all([suite], tmp_path, 1.0, results.__setitem__)

    assert table.verdict(results[suite]).startswith("**failed:** stopped after")
