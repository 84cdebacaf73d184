"""Retries a test that failed a timing check while its processes were starved of CPU.

Both conditions must hold: the failure is a timing error (timing.py), and a thread of the members or
of the test waited STARVED_SECONDS for a CPU during the attempt. Any other failure ends the test at
once. Each retry is listed in pytest's summary (retry_report.py).
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final, TypeVar

from tests.support import retry_report
from tests.support.stopwatch import Stopwatch
from tests.support.timing import is_timing_error
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import Member

ATTEMPTS: Final = 8
STARVED_SECONDS: Final = 0.25
"""Half of the election timeout that the cluster tests use."""
T = TypeVar("T")


class StarvedError(Exception):
    """A timing check failed while the processes were starved of CPU."""


@contextmanager
def detect_starvation(members: Sequence[Member]) -> Iterator[None]:
    """Turn a timing error in the block into StarvedError, or into a final failure."""
    watch = Stopwatch.over(*members)
    try:
        yield
    except Exception as error:
        if not is_timing_error(error):
            raise
        waited = watch.waited
        summary = f"{str(error).partition(chr(10))[0]} (waited {waited:.2f} s for a CPU)"
        if waited < STARVED_SECONDS:
            raise AssertionError(f"too slow without being starved: {summary}") from error
        raise StarvedError(summary) from error


def run_with_retries(attempt: Callable[[], T], members: Sequence[Member] = ()) -> T:
    """Return what `attempt` returns. Repeat it after a timing error if `members` were starved."""
    for _ in range(ATTEMPTS - 1):
        try:
            with detect_starvation(members):
                return attempt()
        except StarvedError as error:
            retry_report.record(str(error))
    with detect_starvation(members):
        return attempt()


def retry_if_starved(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test by `run_with_retries`, for its fixture `member` or the members of `cluster`.

    Each attempt gets a new `tmp_path` and `watch`, and a `cluster` that is complete and has a
    leader. A test that starts its own members passes them to `detect_starvation`.
    """

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        cluster: Cluster | None = fixtures.get("cluster")
        folder: Path | None = fixtures.get("tmp_path")
        numbers = count(1)

        def attempt() -> None:
            if folder is not None:
                fixtures["tmp_path"] = folder / f"attempt-{next(numbers)}"
                fixtures["tmp_path"].mkdir()
            members = [fixtures["member"]] if "member" in fixtures else []
            if cluster is not None:
                cluster.spawn()
                cluster.wait_ready()
                cluster.leader()
                members = cluster.members
            if "watch" in fixtures:
                fixtures["watch"] = Stopwatch.over(*members)
            with detect_starvation(members):
                test(**fixtures)

        run_with_retries(attempt)

    return run
