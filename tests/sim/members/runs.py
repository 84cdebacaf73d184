"""Starts the workers that run seeds."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterable, Iterator

from tests.sim.members.coverage import ROOT

COMMAND = "python -m tests.sim.members --seed {}"


def run_seeds(seeds: Iterable[int], mode: str = "plain", environ=None) -> Iterator[dict]:
    """Yield the report of each seed. `mode` may also be "trace" or "coverage"."""
    seeds = list(seeds)
    for parity in (0, 1):
        if not (chosen := [str(seed) for seed in seeds if seed % 2 == parity]):
            continue
        command = [sys.executable, "-m", "tests.sim.members.worker", mode, *chosen]
        options = {"cwd": ROOT, "env": environ, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, **options) as worker:
            trace: list[str] = []
            for line in worker.stdout:
                if line.startswith("{"):
                    yield json.loads(line) | {"trace": trace}
                    trace = []
                else:
                    trace.append(line)
        assert worker.returncode == 0, "a worker has failed"


def failure(report: dict) -> str:
    """Return why a seed has failed and how to repeat it, or ""."""
    seed, error = report["seed"], report["error"]
    return error and f"seed {seed} failed:\n{error}\nFor its trace: {COMMAND.format(seed)}"
