"""Fixtures for the tests in real containers, which `make image-test` runs."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.image.engine import BASE, BUILD_SECONDS, ROOT, copy_checkout, docker, why_not
from tests.support.packaging.environment import make_dist
from trouped import __version__


@pytest.fixture(scope="session")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the sources with a wheelhouse. Skips the test if no image can be built here."""
    if reason := why_not(BASE):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("checkout")
    copy_checkout(folder)
    return folder


@pytest.fixture(scope="session")
def image(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The image that `make dist` saves, or else TROUPED_TEST_IMAGE."""
    if given := os.environ.get("TROUPED_TEST_IMAGE"):
        if reason := why_not(given):
            pytest.skip(reason)
        return given
    source = tmp_path_factory.mktemp("release") / "source"
    shutil.copytree(request.getfixturevalue("checkout"), source, symlinks=True)
    for name in ("Makefile", ".gitignore"):
        shutil.copy(ROOT / name, source)
    command = make_dist("BUILDERS=docker", "PIP_NO_INDEX=1")
    subprocess.run(command, cwd=source, check=True, timeout=BUILD_SECONDS)
    docker("rmi", f"trouped:{__version__}")
    docker("load", f"--input={source}/dist/trouped-{__version__}-image.tar")
    return f"trouped:{__version__}"
