"""A pytest plugin that lists the retries of tests/support/retry.py in the summary.

Retries travel as properties of test reports, which pytest-xdist sends from its workers.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

import pytest

PROPERTY: Final = "retried"
_unreported: list[str] = []


def record(reason: str) -> None:
    """Note a retry in the running test or fixture."""
    _unreported.append(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attach the retries of a test's setup, call or teardown to the report of that phase."""
    report = yield
    report.user_properties += [(PROPERTY, reason) for reason in _unreported]
    _unreported.clear()
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each retry."""
    lines = [
        f"RETRIED {report.nodeid} - {reason}"
        for reports in terminalreporter.stats.values()
        for report in reports
        if isinstance(report, pytest.TestReport)
        for name, reason in report.user_properties
        if name == PROPERTY
    ]
    if lines:
        terminalreporter.section(f"retries after timing errors: {len(lines)}", yellow=True)
        for line in lines:
            terminalreporter.line(line)
