"""Checks that depend on time alone, and the error that they raise.

A busy machine can break a latency bound, exceed a deadline or cause an election. It cannot lose a
write, serve a stale read or grant access. Only the first kind raises `TimingError`, and only that
may be retried (tests/support/retry.py). A plain `assert` is never retried.

A test makes its safety checks before its timing checks, so that a timing error cannot hide a wrong
answer. The one exception is a precondition without which the later checks mean nothing.
"""

from __future__ import annotations

import time
import urllib.error
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Final

from trouped.pytest_trouped.client import Answer, CallError
from trouped.transport.local.control import ControlTimeoutError

LONG_REQUEST_TIMEOUT: Final = "--election-timeout=50000"
"""Gives a single member's requests 105 s instead of 7. It still campaigns at once."""
TIMEOUT_TEXTS: Final = (
    "DEADLINE_EXCEEDED",
    "context deadline exceeded",
    "etcdserver: request timed out",
    "etcdserver: leader changed",
    "etcdserver: no leader",
)
"""What a client sees when a deadline passes or an election is in progress."""
POLL_SECONDS: Final = 0.01


class TimingError(AssertionError):
    """A check that depends on time alone has failed."""


class timing_checks:  # noqa: N801 (used like a function, as contextlib.suppress is)
    """Turns a failed `assert` written directly in the block into a TimingError.

    An assertion inside a function that the block calls stays what it is.
    """

    def __enter__(self) -> None:
        return None

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is AssertionError and traceback is not None and traceback.tb_next is None:
            raise TimingError(str(error)) from error


def wait_in_time(condition: Callable[[], bool], what: str, seconds: float) -> None:
    """Wait for a state that a slow machine may miss. Raises TimingError after `seconds`.

    Use `eventually` for a state that must come: a minute without it is a hang, not bad timing.
    """
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimingError(f"not within {seconds:g} s: {what}")
        time.sleep(POLL_SECONDS)


def check_no_errors(errors: Iterable[str], also_timing: Iterable[str] = ()) -> None:
    """Fail if clients saw errors: with TimingError if all are timeouts, else with AssertionError.

    `also_timing` are further texts that only an election or a delay can cause in this test.
    """
    seen, timing = list(errors), (*TIMEOUT_TEXTS, *also_timing)
    if wrong := [error for error in seen if not any(text in error for text in timing)]:
        raise AssertionError(f"clients saw errors: {wrong}")
    if seen:
        raise TimingError(f"requests timed out: {seen}")


def check_ok(*answers: Answer) -> None:
    """Fail as `check_no_errors` does unless every call succeeded."""
    check_no_errors(str(answer) for answer in answers if not answer.ok)


def is_timing_error(error: BaseException) -> bool:
    """Whether an exception is about time alone, and hides no other failure.

    One raised by a `finally` block or an `__exit__` hides the exception that was propagating.
    """
    if not _is_timeout(error):
        return False
    hidden = error.__context__
    if isinstance(error, TimingError) and hidden is not None and hidden is error.__cause__:
        hidden = hidden.__context__  # the cause is the failure that was classified as timing
    return hidden is None or is_timing_error(hidden)


@contextmanager
def checked_afterwards(check: Callable[[], object]) -> Iterator[None]:
    """Run a safety check after the block, even if a timing error ends the block early."""
    try:
        yield
    except Exception as error:
        if is_timing_error(error):
            check()
        raise
    check()


def _is_timeout(error: BaseException) -> bool:
    if isinstance(error, CallError):
        return any(text in str(error) for text in TIMEOUT_TEXTS)
    if isinstance(error, urllib.error.URLError):
        return isinstance(error.reason, TimeoutError)
    return isinstance(error, TimingError | TimeoutError | ControlTimeoutError)
