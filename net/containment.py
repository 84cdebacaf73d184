"""Keeps a defect that one client's request runs into from affecting other clients.

Code that runs on behalf of one request or connection catches every exception and passes it to
`fail_request` or `contain`. That request or connection fails, the exception is counted and logged,
and the process goes on serving. Code that works for many clients at once catches nothing, because
its state may be inconsistent afterwards.

A process opts in with `install`. Until then every exception is raised again, so that unit tests
and fuzzers see it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from trouped.base.redaction import redact_bytes
from trouped.kv.errors import Code, EtcdError, Status

INTERNAL_ERROR: Final = Status(0, Code.INTERNAL, "trouped: internal error, see the server's log")
"""Never the result of a replicated request, so it needs no number of its own."""
LOG_MESSAGE: Final = "contained an unexpected exception while serving a client"
LOG_INTERVAL_SECONDS: Final = 10.0
ERROR_CHARACTERS_MAX: Final = 200
STACK_FRAMES_MAX: Final = 12


class Containment:
    """What a process does with unexpected exceptions: count all, log one per interval."""

    def __init__(
        self,
        log: Callable[..., None],
        count: Callable[[], None],
        is_fatal: Callable[[Exception], bool] = lambda error: False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`log(message, **fields)` writes a line; what `is_fatal` must still crash the process."""
        self._log = log
        self._count = count
        self.is_fatal = is_fatal
        self._clock = clock
        self._quiet_until = float("-inf")
        self._suppressed = 0

    def report(self, error: Exception) -> None:
        """Count an exception, and log it unless another was logged a moment ago."""
        import traceback  # slow to load, and a sound process never needs it

        self._count()
        now = self._clock()
        if now < self._quiet_until:
            self._suppressed += 1
            return
        self._log(
            LOG_MESSAGE,
            error=redact_bytes(f"{type(error).__name__}: {error}")[:ERROR_CHARACTERS_MAX],
            stack="".join(traceback.format_tb(error.__traceback__, -STACK_FRAMES_MAX)),
            suppressed=self._suppressed,
        )
        self._quiet_until = now + LOG_INTERVAL_SECONDS
        self._suppressed = 0


_installed: Containment | None = None


def install(containment: Containment | None) -> None:
    """Set how this process treats unexpected exceptions; None raises them again."""
    global _installed
    _installed = containment


def contain(error: Exception) -> None:
    """Report an unexpected exception, or raise it again if it must crash the process."""
    if _installed is not None and _installed.is_fatal(error):
        raise error
    report(error)


def report(error: Exception) -> None:
    """Report an exception of code that only observes, and so is never fatal. Any thread may."""
    if _installed is None:
        raise error
    _installed.report(error)


def fail_request(request: Any, error: Exception) -> None:
    """Fail a request whose code raised: with the status of an EtcdError, else as internal.

    `request` is a Call, or an object that stands in for one and has `fail(status)`.
    """
    if isinstance(error, EtcdError):
        request.fail(error.status)
        return
    contain(error)
    abort = getattr(request, "abort", None)
    if abort is not None:
        abort()
    else:
        request.fail(INTERNAL_ERROR)


def guarded(request: Any, step: Callable[..., None], *arguments: Any) -> Callable[[], None]:
    """Return a callback for a deferred step of a request; if the step raises, the request fails."""

    def run() -> None:
        try:
            step(*arguments)
        except Exception as error:  # noqa: BLE001
            fail_request(request, error)

    return run
