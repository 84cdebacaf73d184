"""Runs seeds of the simulation of whole members."""

# ruff: noqa: T201
from __future__ import annotations

import argparse
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.sim.members.coverage import coverage
from tests.sim.members.runs import failure, run_seeds


def _numbers(text: str) -> range:
    first, _, last = text.partition("..")
    return range(int(first), int(last))


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests.sim.members", description=__doc__)
    parser.add_argument("--seed", type=int, help="run one seed and print its trace")
    parser.add_argument("--seeds", type=_numbers, default=range(40), help="A..B, B excluded")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--coverage", action="store_true", help="list the functions not entered")
    options = parser.parse_args()
    seeds, mode = options.seeds, "coverage" if options.coverage else "plain"
    if options.seed is not None:
        seeds, mode = [options.seed], "trace"
    counts, entered, failed = Counter(), set(), []

    def run(job: int) -> None:
        for report in run_seeds(seeds[job :: options.jobs], mode):
            sys.stdout.writelines(report["trace"])
            counts.update(report.get("counts", {}))
            entered.update(report.get("entered", ()))
            if report["error"]:
                failed.append(report["seed"])
                print(failure(report), flush=True)

    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(run, range(options.jobs)))
    for what, times in sorted(counts.items()):
        print(f"{times:9d} {what}")
    for actor, functions in coverage(entered).items() if options.coverage else ():
        print(f"{actor}: {sum(functions.values()) / len(functions):.0%} of {len(functions)}")
        sys.stdout.writelines(f"    {name}\n" for name, is_hit in functions.items() if not is_hit)
    print(f"{len(seeds)} seeds; failed: {sorted(failed) or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
