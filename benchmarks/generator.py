"""Runs the load generator (load.py) as a subprocess, and parses its JSON output."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from benchmarks.children import tied_to_parent
from benchmarks.latency import LoadResult

ROOT: Final = Path(__file__).resolve().parent.parent


class GeneratorError(Exception):
    """The load generator crashed, or requests failed although no failure was allowed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """What a run sends; the names are the generator's own options. None leaves one out."""

    op: str
    in_flight: int
    seconds: float | None = None
    count: int | None = None
    warmup: float | None = None
    rate: float | None = None
    keys: int | None = None
    connections: int | None = None
    seed: int | None = None
    timeline: float | None = None
    value_bytes: int | None = None
    samples: Path | None = None
    token: str | None = None
    cacert: Path | None = None
    """Use TLS, and verify the server against this CA certificate."""

    def arguments(self) -> list[str]:
        """Return the options as command-line arguments."""
        found: list[str] = []
        for name in self.__slots__:
            given = getattr(self, name)
            if given is not None:
                found += [f"--{name.replace('_', '-')}", str(given)]
        return found


@dataclass(slots=True)
class Running:
    """A generator whose window is open since `started` (CLOCK_MONOTONIC)."""

    started: float
    end: Callable[[], None]
    """Close the window now, if its time is not over."""
    result: LoadResult | None = field(default=None)


@contextmanager
def running(endpoint: str, options: Options) -> Iterator[Running]:
    """Run the load while the body runs; after it `result` is there. Raises GeneratorError."""
    command = [sys.executable, "-m", "benchmarks.load", "--endpoint", endpoint, "--announce"]
    process = subprocess.Popen(
        tied_to_parent([*command, *options.arguments()]),
        stdout=subprocess.PIPE,
        stdin=subprocess.DEVNULL,
        text=True,
        cwd=ROOT,
    )
    finished = False
    try:
        load = Running(_read(process)["started"], process.terminate)
        yield load
        load.result = LoadResult.from_dict(_read(process))
        finished = True
    finally:
        if not finished:
            process.kill()  # SIGTERM does not end a load of a fixed count
        process.communicate()


def load(endpoint: str, options: Options, *, errors_allowed: bool = False) -> LoadResult:
    """Run the load to its end.

    Raises GeneratorError when the generator broke, or any request failed and none may.
    """
    with running(endpoint, options) as run:
        pass
    if run.result is None:
        raise AssertionError("a run that ended has a result")
    if run.result.errors and not errors_allowed:
        raise GeneratorError(f"{options.op} at {endpoint}: {run.result.errors}")
    return run.result


def _read(process: subprocess.Popen[str]) -> dict[str, Any]:
    line = process.stdout.readline() if process.stdout else ""
    if not line:
        raise GeneratorError("the load generator ended without a result")
    found: dict[str, Any] = json.loads(line)
    return found
