"""Runs the load generator (__main__.py) as a subprocess, and parses its JSON output."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from benchmarks.load.latency import LoadResult
from benchmarks.servers.children import tied_to_parent

ROOT: Final = Path(__file__).resolve().parents[2]


class GeneratorError(Exception):
    """The load generator crashed, or requests failed although no failure was allowed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The settings of one load generator run.

    Each field is the command-line option of the same name. A field that is None is not passed.
    """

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
    """A running load generator, whose measurement began at `started` (CLOCK_MONOTONIC)."""

    started: float
    end: Callable[[], None]
    """A function that ends the measurement early, if it is still running."""
    result: LoadResult | None = field(default=None)


@contextmanager
def running(endpoint: str, options: Options) -> Iterator[Running]:
    """Run the load generator in the background during a `with` block. Raises GeneratorError.

    Leaving the block waits for the generator to finish, and sets `result` on the yielded object.
    """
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
    """Run the load generator until it finishes, and return its result.

    Raises GeneratorError if the generator crashed, or if a request failed and `errors_allowed` is
    false.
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
