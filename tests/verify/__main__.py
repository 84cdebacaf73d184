"""The release check: runs the gate's suites with a fixed seed.

The exit code is 1 if a test has failed, and otherwise 3 if one could not run.
"""

import argparse
import sys
from collections.abc import Collection, Iterator
from typing import Final

from tests.verify.command import FAILED, NOT_VERIFIED, parse, run_suites
from tests.verify.runs import LANES, Job, Result
from tests.verify.suites import GATE

SEED: Final = 1
EFFORT: Final = 0.02
"""This leaves one round of each kind of fault."""


def exit_code(results: Collection[Result]) -> int:
    if any(result.failures for result in results):
        return FAILED
    return NOT_VERIFIED if any(one.skip_reasons or not one.passed for one in results) else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.verify", description=__doc__)
    options = parse(parser, GATE, "verify")

    def jobs(*, alone: bool) -> Iterator[Job]:
        suites = (suite for suite in options.suites if suite.alone == alone)
        return (Job(one, one.tests, SEED, EFFORT, options.folder / one.name) for one in suites)

    def done(job: Job, result: Result) -> None:
        print(f"{job.suite.name:13}{result}")  # noqa: T201

    stages = [jobs(alone=True)], [jobs(alone=False)] * LANES
    return exit_code(run_suites(options.suites, stages, done).values())


if __name__ == "__main__":
    sys.exit(main())
