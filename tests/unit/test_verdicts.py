"""Only a late answer is retried or reported as `late`, and few tests can retry."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

TESTS = Path(__file__).parents[1]
RETRYING_TESTS_MAX = 10
SAMPLES = """
import pytest
from tests.support.retry import retry_if_late
from tests.support.timing import TimingError, check_ok, timing_checks
from tests.support.verdicts import record_retry
from trouped.pytest_trouped.client import Answer

def bound(seconds=2):
    with timing_checks():
        assert seconds < 1

def stale_read():
    assert "old" == "new"

@pytest.fixture
def lost_write():
    yield
    stale_read()

@retry_if_late
def test_late_once(seconds=[0, 2]):
    bound(seconds.pop())

@retry_if_late
def test_always_late():
    bound()

def test_raises_late():
    raise TimingError("assert 2 < 1")

@retry_if_late
def test_late_and_then_wrong():
    bound()
    stale_read()

def test_passes():
    bound(0)

@retry_if_late
def test_unanswered():
    with timing_checks():
        check_ok(Answer("UNAVAILABLE", "etcdserver: request timed out", None))

def test_wrong_before_a_late_cleanup():
    try:
        stale_read()
    finally:
        raise TimingError("late")

def test_late_and_wrong_in_teardown(lost_write):
    bound()

def test_retries_without_the_mark():
    record_retry("assert 2 < 1")
"""
VERDICTS = {
    "test_late_once": ("passed", ["retried"]),
    "test_always_late": ("failed", ["retried", "retried", "late"]),
    "test_raises_late": ("failed", ["late"]),
    "test_late_and_then_wrong": ("failed", []),
    "test_passes": ("passed", []),
    "test_unanswered": ("failed", []),
    "test_wrong_before_a_late_cleanup": ("failed", []),
    "test_late_and_wrong_in_teardown": ("failed", []),
    "test_retries_without_the_mark": ("failed", ["retried"]),
}


@pytest.mark.e2e
@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.long)])
def test_verdicts_reach_the_summary_and_the_junit_file(tmp_path: Path, workers: int) -> None:
    pytest.importorskip("xdist")
    (tmp_path / "test_it.py").write_text(SAMPLES)
    command = [sys.executable, "-m", "pytest", f"-n{workers}", "-p", "tests.support.verdicts"]
    command += ["-p", "xdist.plugin", "-p", "no:cacheprovider", "--junitxml=out.xml", "--tb=line"]
    environ = {"PYTHONPATH": str(TESTS.parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(
        command, cwd=tmp_path, env=os.environ | environ, capture_output=True, text=True, check=False
    )

    found = {}
    for case in ElementTree.parse(tmp_path / "out.xml").iter("testcase"):
        outcome = "failed" if {child.tag for child in case} & {"failure", "error"} else "passed"
        _, names = found.setdefault(case.get("name"), (outcome, []))
        names[:] = [one.get("name") for one in case.iter("property")] or names
    assert found == VERDICTS, done.stdout + done.stderr
    assert sorted(re.findall(r"^(?:RETRIED|LATE) .*", done.stdout, re.MULTILINE)) == sorted(
        f"{name.upper()} test_it.py::{test} - assert 2 < 1"
        for test, (_, names) in VERDICTS.items()
        for name in names
    )


def test_at_most_ten_tests_can_retry() -> None:
    """A retry needs the mark. It may only decorate a test, so that each use is one test."""
    use = re.compile(r"(?<!import )(?:retry_if_late|pytest\.mark\.may_retry)")
    decorated = re.compile(rf"^@{use.pattern}.*\ndef (test_\w+)", re.MULTILINE)
    retrying = []
    for path in set(TESTS.rglob("*.py")) - {Path(__file__), TESTS / "support" / "retry.py"}:
        source = path.read_text()
        names = decorated.findall(source)
        assert len(names) == len(use.findall(source)), f"{path}: put it directly above a test"
        retrying += names

    assert 0 < len(retrying) <= RETRYING_TESTS_MAX, retrying
