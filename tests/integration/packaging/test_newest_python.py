"""The README's test command passes on the newest supported Python. CI uses the oldest."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.packaging.environment import NEWEST_PYTHON, run

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.mark.skipif(not shutil.which(NEWEST_PYTHON), reason=f"needs {NEWEST_PYTHON} in PATH")
def test_the_default_suite_passes(source: Path, tmp_path: Path, monkeypatch) -> None:
    run(tmp_path, NEWEST_PYTHON, "-m", "venv", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=":")

    run(source, "pip", "install", "-e", ".[test]", seconds=600)

    assert " passed" in run(source, "pytest", "--tb=short", seconds=900)
