"""A pytest plugin that fails a test if a member, proxy or troupectl raised a Python warning.

The processes append their warnings to a file (warnings_file.py). For the product's code in
the test's own process, `filterwarnings` in setup.cfg does the same job.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator
from typing import IO, Final

import pytest

# Not imported from the product, because `make bench-targets` also runs tests on older releases.
VARIABLE: Final = "TROUPED_TEST_WARNINGS_FILE"
_FILE = pytest.StashKey[IO[bytes]]()


def pytest_configure(config: pytest.Config) -> None:
    file = tempfile.NamedTemporaryFile(prefix="trouped-warnings-", buffering=0)  # noqa: SIM115
    config.add_cleanup(file.close)
    config.stash[_FILE], os.environ[VARIABLE] = file, file.name


def new_warnings(config: pytest.Config) -> str:
    """Return the warnings that were raised since the last call."""
    return config.stash[_FILE].read().decode(errors="replace")


def _check(item: pytest.Item) -> Generator[None, object, object]:
    try:
        return (yield)
    finally:
        if text := new_warnings(item.config):
            pytest.fail(f"a process raised a Python warning:\n{text}", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _check(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _check(item))
