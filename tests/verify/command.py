"""What the release check and the search have in common: their arguments and their report."""

# ruff: noqa: T201

import argparse
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from tests.verify import needs
from tests.verify.runs import Job, Result, run_all
from tests.verify.suites import ROOT, Suite

FAILED, NOT_VERIFIED, INTERRUPTED = 1, 3, 130
GIT_DESCRIBE: Final = ("git", "describe", "--always", "--dirty= with changes")


def parse(
    parser: argparse.ArgumentParser, suites: Mapping[str, Suite], name: str
) -> argparse.Namespace:
    """Parse the arguments. `suites` become the chosen ones, and `folder` is new."""
    parser.add_argument("suites", nargs="*", choices=suites, metavar="SUITE", help="%(choices)s")
    parser.add_argument("--logs", type=Path, default=ROOT / "build" / name, help="%(default)s")
    options = parser.parse_args()
    options.suites = [suites[one] for one in suites if one in (options.suites or suites)]
    options.folder = options.logs.resolve() / time.strftime("%Y%m%d-%H%M%S")
    commit = subprocess.run(GIT_DESCRIBE, cwd=ROOT, capture_output=True, text=True, check=False)
    print(f"Testing commit {commit.stdout.strip() or 'unknown'}. Logs are in {options.folder}.")
    if len(options.suites) == len(suites):
        sys.stdout.writelines(f"Missing: {need}\n" for need in needs.missing())
    return options


def _interrupt(number: int, _: object) -> None:
    signal.signal(number, signal.SIG_IGN)  # `make` forwards the signal, so it may come twice
    raise KeyboardInterrupt


def run_suites(
    suites: list[Suite],
    stages: Iterable[list[Iterator[Job]]],
    done: Callable[[Job, Result], None],
) -> dict[Suite, Result]:
    """Run the lanes of one stage after another, and print the results."""
    # A shell starts background jobs with SIGINT ignored, which pytest would inherit.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _interrupt)
    sys.stdout.reconfigure(line_buffering=True)
    began, results = time.monotonic(), {suite: Result() for suite in suites}
    try:
        for lanes in stages:
            with closing(run_all(lanes)) as ended:
                for job, result in ended:
                    results[job.suite].add(result)
                    done(job, result)
    except KeyboardInterrupt:
        print("Interrupted.")
        sys.exit(INTERRUPTED)
    finally:
        print(f"\nResults after {(time.monotonic() - began) / 60:.1f} minutes:")
        sys.stdout.writelines(f"{suite.name:13}{result}\n" for suite, result in results.items())
        if failures := [one for result in results.values() for one in result.failures]:
            print("\nTo repeat the failures:", *failures, sep="\n")
    return results
