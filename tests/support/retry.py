"""Repeats a test about latency whose only failure was a missed bound (timing.py)."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

import pytest

from tests.support.timing import take_missed_bounds
from tests.support.verdicts import record_retry

ATTEMPTS: Final = 3


def retry_if_late(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test again with the same fixtures if it ran to its end, but missed a bound.

    No exception is caught, so neither a wrong answer nor a missing one is ever retried.
    """

    @pytest.mark.may_retry
    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        test(**fixtures)
        for _ in range(ATTEMPTS - 1):
            late = take_missed_bounds()
            if late is None:
                return
            record_retry(str(late))
            test(**fixtures)

    return run
