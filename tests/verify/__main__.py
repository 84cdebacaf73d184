"""The release check: runs the gate's suites with a fixed seed.

The exit code is 1 if a test has failed, and otherwise 3 if one could not run.
"""

import argparse
import sys
from collections.abc import Collection, Iterator
from typing import Final

from tests.verify.command import FAILED, NOT_VERIFIED, parse, run_suites
from tests.verify.runs import Job, Result
from tests.verify.suites import GATE, Suite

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

    def jobs_of(suites: list[Suite]) -> Iterator[Job]:
        return (Job(one, one.tests, SEED, EFFORT, options.folder / one.name) for one in suites)

    def done(job: Job, result: Result) -> None:
        print(f"{job.suite.name:13}{result}")  # noqa: T201

    return exit_code(run_suites(options.suites, jobs_of, done).values())


if __name__ == "__main__":
    sys.exit(main())
