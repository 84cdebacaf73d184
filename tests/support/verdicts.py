"""A pytest plugin that reports speed apart from safety and liveness (timing.py).

A test gets the property `retried` for each retry, and `late` if speed was its only failure. Both
are put on the teardown's report, which is the one that --junitxml reads.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

import pytest

from tests.support.timing import TimingError, take_missed_bounds

RETRIED: Final = "retried"
LATE: Final = "late"
_retries: list[str] = []
_failures: list[BaseException | None] = []


def record_retry(reason: str) -> None:
    """Note a retry of the running test, which must be marked `may_retry`."""
    _retries.append(reason.partition("\n")[0])


@pytest.fixture(params=[False, pytest.param(True, marks=pytest.mark.slow)], ids=["any", "timed"])
def timed(request: pytest.FixtureRequest) -> bool:
    """Gives a test a `slow` variant, in which it also checks what needs an idle machine."""
    return bool(request.param)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "may_retry: one of at most ten tests that can be repeated")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Keep only the timed variant of a case that is `slow` anyway."""

    def is_redundant(item: pytest.Item) -> bool:
        is_untimed = hasattr(item, "callspec") and item.callspec.params.get("timed") is False
        return is_untimed and item.get_closest_marker("slow") is not None

    items[:] = [item for item in items if not is_redundant(item)]


def _judge(item: pytest.Item) -> Generator[None, object, object]:
    try:
        result = yield
    finally:
        late = take_missed_bounds()
    if _retries and not item.get_closest_marker("may_retry"):
        pytest.fail(f"not marked may_retry, but was retried: {_retries[0]}", pytrace=False)
    if late is not None:
        raise late
    return result


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _judge(item))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _judge(item))


def _is_only_late(error: BaseException | None) -> bool:
    """An error that a `finally` block raises hides the one that was propagating."""
    return isinstance(error, TimingError) and error.__context__ is None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    call: pytest.CallInfo[None],
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:  # after a failed setup, the test has checked nothing
        _failures.append(call.excinfo.value if call.excinfo and call.when != "setup" else None)
    if call.when == "teardown":
        report.user_properties += [(RETRIED, reason) for reason in _retries]
        if _failures and all(map(_is_only_late, _failures)):
            first_line = str(_failures[0]).partition("\n")[0]
            report.user_properties.append((LATE, first_line or "a bound was missed"))
        _retries.clear()
        _failures.clear()
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each retry, and for each test that failed only by being late."""
    lines = [
        f"{name.upper()} {report.nodeid} - {reason}"
        for reports in terminalreporter.stats.values()
        for report in reports
        if isinstance(report, pytest.TestReport)
        for name, reason in report.user_properties
        if name in (RETRIED, LATE)
    ]
    if lines:
        terminalreporter.section("retried and late tests", yellow=True)
        for line in lines:
            terminalreporter.line(line)
