"""The fixture that installs released versions of trouped."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

import pytest

from tests.compat.upgrade.releases import install


@pytest.fixture(scope="session")
def released(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], str]:
    """Return the program of a version such as "0.1", which is installed on first use."""

    @cache
    def program(version: str) -> str:
        return install(version, tmp_path_factory.mktemp("released") / "venv")

    return program
