"""Checks of speed, kept apart from those of safety and liveness.

A test can fail in three ways: a wrong answer (safety), no answer within a generous deadline
(liveness), or a late answer (speed). Only the last is a `TimingError`. A request that timed out got
no answer, so it is a plain failure unless an injected fault explains it.
"""

from __future__ import annotations

from types import TracebackType
from typing import Final

from trouped.pytest_trouped.client import Answer

LONG_REQUEST_TIMEOUT: Final = "--election-timeout=50000"
"""Gives a single member's requests 105 s instead of 7. It still campaigns at once."""
_missed: list[BaseException] = []


class TimingError(AssertionError):
    """An answer came late, and all other checks of the test passed."""


class timing_checks:  # noqa: N801 (used like a function, as contextlib.suppress is)
    """Marks the assertions written directly in the block as bounds on latency or CPU time.

    A missed bound ends only the block. The test goes on, and fails with a TimingError at its end
    (verdicts.py), so a late answer cannot hide a wrong one. An assertion inside a function that the
    block calls stays what it is.
    """

    def __enter__(self) -> None:
        return None

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        if type(error) is not AssertionError or traceback is None or traceback.tb_next:
            return False
        _missed.append(error)
        return True


def take_missed_bounds() -> TimingError | None:
    """Return one error for the bounds that were missed since the last call, if any."""
    if not _missed:
        return None
    error = TimingError("\n".join(map(str, _missed)))
    error.__cause__ = _missed[0]
    _missed.clear()
    return error


def check_ok(*answers: Answer) -> None:
    """Fail unless every call succeeded."""
    errors = [str(answer) for answer in answers if not answer.ok]
    assert not errors, f"clients saw errors: {errors}"
