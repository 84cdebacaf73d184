"""Runs slow tests with fresh seeds until the time is up, and goes on after a failure.

The exit code is 1 if a test has failed, and otherwise 3 if a suite has passed no test.
"""

import argparse
import random
import shutil
import sys
import time
from collections.abc import Iterator
from itertools import accumulate, chain
from pathlib import Path

from tests.support import effort
from tests.verify.command import FAILED, NOT_VERIFIED, parse, run_suites
from tests.verify.runs import LANES, Job, Result
from tests.verify.suites import SEARCH, Suite


class Search:
    """Gives each suite its share of the time, one after another."""

    def __init__(self, suites: list[Suite], seconds: float, folder: Path) -> None:
        suites = sorted(suites, key=lambda suite: not suite.alone)
        began, shares = time.monotonic(), list(accumulate(suite.percent for suite in suites))
        ends = (began + seconds * share / shares[-1] for share in shares)
        self._ends = dict(zip(suites, ends, strict=True))
        self._folder = folder
        self._futile: set[str] = set()

    def stages(self) -> Iterator[list[Iterator[Job]]]:
        for suite, end in self._ends.items():
            if suite.alone:
                guests = [one for one in self._ends if one.name == suite.beside]
                background = [self._jobs(one, end, is_background=True) for one in guests]
                yield [self._jobs(suite, end), *background]
        shared = (self._jobs(suite, end) for suite, end in self._ends.items() if not suite.alone)
        yield [chain.from_iterable(shared)] * LANES

    def _jobs(self, suite: Suite, end: float, *, is_background: bool = False) -> Iterator[Job]:
        undrawn: list[str] = []
        while time.monotonic() < end and (useful := [*set(suite.tests) - self._futile]):
            undrawn = undrawn or random.sample(useful, len(useful))
            seed = random.randrange(10**9)
            folder = self._folder / f"{suite.name}-{seed}"
            yield Job(suite, [undrawn.pop()], seed, effort.SHORT, folder, end, is_background)

    def done(self, job: Job, result: Result) -> None:
        if not result.passed:  # its tests are skipped here, or another seed would fail alike
            self._futile.update(job.tests)
        if result.failures:
            print(f"FAILED, with logs in {job.folder}:", *result.failures, sep="\n")  # noqa: T201
        else:
            shutil.rmtree(job.folder)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.verify.search", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="begin no test after this time")
    options = parse(parser, SEARCH, "search")
    search = Search(options.suites, 60 * options.minutes, options.folder)
    results = run_suites(options.suites, search.stages(), search.done).values()
    if any(result.failures for result in results):
        return FAILED
    return 0 if all(result.passed for result in results) else NOT_VERIFIED


if __name__ == "__main__":
    sys.exit(main())
