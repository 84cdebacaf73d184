"""Fixtures for the tests in real containers, which `make image-test` runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.image.engine import BASE, copy_checkout, why_not


@pytest.fixture(scope="session")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the sources with a wheelhouse. Skips the test if no image can be built here."""
    if reason := why_not(BASE):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("checkout")
    copy_checkout(folder)
    return folder
