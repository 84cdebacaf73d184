"""Runs slow tests in several pytest processes at once, and collects their results."""

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from tests.support import effort, repeating
from tests.verify import plugin
from tests.verify.suites import ROOT, Suite

LANES: Final = len(os.sched_getaffinity(0)) + 1
"""The number of processes at once. Tests also wait, so one more than the cores keeps these busy."""
SILENT_SECONDS_MAX: Final = 1200
"""A process in which no test ends for this long hangs."""
TEARDOWN_SECONDS: Final = 60
NO_TESTS: Final = 5  # pytest's exit code


class Job(NamedTuple):
    suite: Suite
    tests: Sequence[str]
    seed: int
    effort: float
    folder: Path
    """A new directory for the output, and for the members' logs of each failed test."""
    until: float = inf
    """The time.monotonic() after which no further test begins."""
    is_background: bool = False
    """Whether it gets only the CPU time that a suite which is `alone` leaves idle."""


@dataclass
class Result:
    seconds: float = 0.0
    passed: int = 0
    failures: list[str] = field(default_factory=list)
    """For each failure, a command that repeats it."""
    skip_reasons: list[str] = field(default_factory=list)

    def add(self, other: Result) -> None:
        self.seconds += other.seconds
        self.passed += other.passed
        self.failures += other.failures
        self.skip_reasons += other.skip_reasons

    def __str__(self) -> str:
        text = f"{self.seconds:5.0f} s {self.passed:5} passed"
        if self.failures:
            text += f", {len(self.failures)} FAILED"
        if self.skip_reasons:
            reasons = "; ".join(dict.fromkeys(self.skip_reasons))
            text += f", {len(self.skip_reasons)} SKIPPED ({reasons})"
        return text


class _Run:
    """The pytest process of one job."""

    def __init__(self, job: Job, lane: int) -> None:
        self.job = job
        job.folder.mkdir(parents=True)
        self._outcomes = job.folder / plugin.OUTCOMES
        self._outcomes.touch()
        self._began = time.monotonic()
        self._progress = 0, self._began  # the size of the outcomes, and when it last grew
        variables = {repeating.VARIABLE: str(job.seed), effort.VARIABLE: str(job.effort)}
        selection = ["pytest", "-m", "slow", *job.tests]
        self._repeat = shlex.join([*map("=".join, variables.items()), *selection])
        command = [*["nice", "-n19"] * job.is_background, sys.executable, "-m", *selection]
        command += ["-n0", "-rA", "--showlocals", "--durations=0"]
        # pytest warns of a plugin that another has imported before it is loaded.
        command += ["-ptests.support.admission", f"-p{repeating.__name__}", f"-p{plugin.__name__}"]
        turns = job.folder if job.is_background else job.folder.parent
        command += [f"--evidence={job.folder}", f"--turns={turns}", f"--until={job.until}"]
        ports = {"PYTEST_XDIST_WORKER": f"gw{lane}", "PYTEST_XDIST_WORKER_COUNT": str(LANES)}
        with (job.folder / "output.log").open("wb") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            # Linux shares the CPU equally between sessions, and heeds `nice` only within one.
            is_ranked = job.suite.alone or job.is_background
            group = {"process_group": 0} if is_ranked else {"start_new_session": True}
            environ = os.environ | variables | ports
            self._process = subprocess.Popen(command, cwd=ROOT, env=environ, **streams, **group)

    def result(self) -> Result | None:
        """Return the result, or None while the job is running."""
        is_running = self._process.poll() is None
        if (size := self._outcomes.stat().st_size) != self._progress[0]:
            self._progress = size, time.monotonic()
        if is_running and time.monotonic() < self._progress[1] + SILENT_SECONDS_MAX:
            return None
        if is_running:
            self.stop()
        result = self.so_far()
        if (code := self._process.wait()) not in (0, NO_TESTS) and not result.failures:
            result.failures.append(f"{self._repeat}  # pytest exited with {code}")
        return result

    def so_far(self) -> Result:
        return Result(time.monotonic() - self._began, *plugin.read_outcomes(self._outcomes))

    def stop(self) -> None:
        """Interrupt pytest, so that its fixtures stop their members, and then kill what is left."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(TEARDOWN_SECONDS)
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)


def run_all(lanes: Sequence[Iterator[Job]]) -> Iterator[tuple[Job, Result]]:
    """Yield each job when it has ended or is interrupted. Only then does its lane draw another."""
    running: dict[int, _Run] = {}
    try:
        while True:
            for lane, jobs in enumerate(lanes):
                if lane not in running and (job := next(jobs, None)):
                    running[lane] = _Run(job, lane)
            if not running:
                return
            time.sleep(0.2)
            for lane, run in list(running.items()):
                if result := run.result():
                    yield running.pop(lane).job, result
    except KeyboardInterrupt:
        _stop_all(running.values())
        yield from ((run.job, run.so_far()) for run in running.values())
        raise
    finally:
        _stop_all(running.values())


def _stop_all(runs: Iterable[_Run]) -> None:
    with ExitStack() as stops:
        for run in runs:
            stops.callback(run.stop)
