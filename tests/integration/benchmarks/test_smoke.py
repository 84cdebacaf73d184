"""The benchmarks still run."""

import pkgutil
import shutil
from importlib import import_module
from pathlib import Path

import pytest

import benchmarks
from benchmarks import throughput
from benchmarks.load import scenes
from benchmarks.servers.members import Server

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
def test_all_benchmarks_import_and_every_load_runs(tmp_path: Path) -> None:
    for module in pkgutil.walk_packages(benchmarks.__path__, "benchmarks."):
        import_module(module.name)
    names = [f"{name}2,keys=1000,bytes=100" for name in scenes.SCENES]

    measured = throughput.compare([Server.named("trouped")] * 2, 1, names, 1, 0.05, tmp_path)

    assert all(run["count"] for each in measured for runs in each["runs"] for run in runs)
    assert len(throughput.render({"scenes": measured}).splitlines()) == 2 + len(names)
