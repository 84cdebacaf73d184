"""The option --skip-after, with which a run on a slow machine still ends with a verdict."""

from __future__ import annotations

import time

import pytest

REASON = "not run: --skip-after has passed"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--skip-after", type=float, help="start no test after this Unix time")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    deadline = item.config.getoption("--skip-after")
    if deadline is not None and time.time() > deadline:
        pytest.skip(REASON)


def pytest_terminal_summary(terminalreporter) -> None:
    skipped = terminalreporter.stats.get("skipped", ())
    if paths := [report.fspath for report in skipped if REASON in str(report.longrepr)]:
        terminalreporter.section(f"OUT OF TIME: {len(paths)} tests were not run", red=True)
        terminalreporter.line("\n".join(sorted(set(paths))))
