"""One browser for all tests of the page."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.observe.chromium import Browser


@pytest.fixture(autouse=True)
def patience(request: pytest.FixtureRequest) -> None:
    """For all real members: on a busy machine a late answer is no sign of anything."""
    if request.node.get_closest_marker("e2e"):
        request.getfixturevalue("patient")


@pytest.fixture(scope="session")
def chromium_process() -> Iterator[Browser]:
    with Browser() as running:
        yield running


@pytest.fixture
def browser(chromium_process: Browser) -> Iterator[Browser]:
    """A browser that knows no page yet, and lets go of a test's page at its end."""
    chromium_process.begin()
    yield chromium_process
    chromium_process.begin()
