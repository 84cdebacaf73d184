"""Only a timing error on a starved machine is retried, and every retry is reported."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import retry_report
from tests.support.cluster_faults.history import HistoryError
from tests.support.retry import ATTEMPTS, StarvedError, run_with_retries
from tests.support.stopwatch import Stopwatch
from tests.support.timing import (
    TimingError,
    check_no_errors,
    checked_afterwards,
    timing_checks,
    wait_in_time,
)
from trouped.pytest_trouped.client import Answer, CallError

TIMED_OUT = "UNAVAILABLE etcdserver: request timed out"
DENIED = "PERMISSION_DENIED etcdserver: permission denied"


@pytest.fixture(autouse=True)
def retries(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The retries on a starved machine. They are kept out of this run's own summary."""
    recorded: list[str] = []
    monkeypatch.setattr(Stopwatch, "waited", 1.0)
    monkeypatch.setattr(retry_report, "record", recorded.append)
    return recorded


def missed_bound(seconds: float = 2.0) -> None:
    with timing_checks():
        assert seconds < 1.0


def expired_wait() -> None:
    wait_in_time(lambda: False, "a leader", 0.0)


def exceeded_deadline() -> None:
    raise CallError(Answer("DEADLINE_EXCEEDED", "Deadline Exceeded", None))


def only_timeouts() -> None:
    check_no_errors([TIMED_OUT])


def stale_read(value: bytes = b"old") -> None:
    assert value == b"new"


def lost_write() -> None:
    raise HistoryError("acknowledged and lost")


def refused_call() -> None:
    raise CallError(Answer("PERMISSION_DENIED", "etcdserver: permission denied", None))


def refused_connection() -> None:
    raise ConnectionRefusedError


def wrong_error_among_timeouts() -> None:
    check_no_errors([TIMED_OUT, DENIED])


def stale_read_called_from_timing_checks() -> None:
    with timing_checks():
        stale_read()


def stale_read_before_a_slow_cleanup() -> None:
    try:
        stale_read()
    finally:
        missed_bound()


def lost_write_after_a_timing_error() -> None:
    with checked_afterwards(lost_write):
        missed_bound()


@pytest.mark.parametrize("fail", [missed_bound, expired_wait, exceeded_deadline, only_timeouts])
def test_a_timing_error_is_retried(retries: list[str], fail: Callable[[], None]) -> None:
    def attempt() -> int:
        if len(retries) < ATTEMPTS - 1:
            fail()
        return 7

    assert run_with_retries(attempt) == 7
    assert len(retries) == ATTEMPTS - 1


def test_the_last_timing_error_fails_the_test(retries: list[str]) -> None:
    with pytest.raises(StarvedError, match=r"assert 2\.0 < 1\.0 \(waited 1\.00 s for a CPU\)"):
        run_with_retries(missed_bound)
    assert len(retries) == ATTEMPTS - 1


@pytest.mark.parametrize(
    ("fail", "kind"),
    [
        (stale_read, AssertionError),
        (lost_write, HistoryError),
        (refused_call, CallError),
        (refused_connection, ConnectionRefusedError),
        (wrong_error_among_timeouts, AssertionError),
        (stale_read_called_from_timing_checks, AssertionError),
        (stale_read_before_a_slow_cleanup, TimingError),
        (lost_write_after_a_timing_error, HistoryError),
    ],
)
def test_a_wrong_answer_is_never_retried(
    retries: list[str], fail: Callable[[], None], kind: type[Exception]
) -> None:
    with pytest.raises(kind):
        run_with_retries(fail)
    assert retries == []


def test_a_timing_error_without_starvation_is_not_retried(
    retries: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Stopwatch, "waited", 0.0)

    with pytest.raises(AssertionError, match="too slow without being starved"):
        run_with_retries(missed_bound)
    assert retries == []


RETRIED_TEST = """
import pytest
from tests.support.retry_report import record

@pytest.fixture
def member():
    record("slow start")

def test_it(member):
    record("slow put")
"""


@pytest.mark.e2e
@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.long)])
def test_retries_are_listed_in_the_summary(tmp_path: Path, workers: int) -> None:
    pytest.importorskip("xdist")
    (tmp_path / "test_retried.py").write_text(RETRIED_TEST)
    command = [sys.executable, "-m", "pytest", f"-n{workers}", "-p", "tests.support.retry_report"]
    command += ["-p", "xdist.plugin", "-p", "no:cacheprovider"]
    environ = {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(
        command, cwd=tmp_path, env=os.environ | environ, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert sorted(line for line in done.stdout.splitlines() if line.startswith("RETRIED")) == [
        "RETRIED test_retried.py::test_it - slow put",
        "RETRIED test_retried.py::test_it - slow start",
    ]
