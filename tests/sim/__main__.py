"""Runs seeds: `python -m tests.sim --seeds 0..2000 --minutes 10`, `python -m tests.sim --seed 7`.

A single seed prints its trace, which is the same every time. A range of seeds ends with a summary,
as text and as one line of JSON.

`--seeds A..B` requires all of them. The exit status is 1 if any seed failed, if time ran out before
the last one, or if a long run did not reach every coverage point in POINTS. `--seeds A..` runs as
many seeds as the time allows. The flags in MODES add other kinds of fault.
"""

from __future__ import annotations

import argparse
import gc
import json
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import count
from math import inf
from threading import Semaphore
from typing import Any, Final

from tests.sim import mistakes, wrong_data
from tests.sim.cluster import Cluster, Report, run_seed
from tests.sim.replacement import Replacing

POINTS: Final = (
    "answer looked up",
    "call failed: etcdserver: request timed out",
    "connection full",
    "connection made",
    "connection timed out",
    "database fell back",
    "entries read back",
    "gateway waits for more",
    "killed in the middle of a turn: applier",
    "killed in the middle of a turn: gateway-0",
    "killed in the middle of a turn: raft-node",
    "killed in the middle of a turn: snapshotter",
    "leader elected",
    "log ahead of the database at start",
    "log opened whose roll was not synced",
    "log resumed behind its beginning",
    "member ended by its disk",
    "message held in a cut link delivered",
    "power lost before a create",
    "power lost before a rename",
    "power lost before a sync",
    "power lost before a unlink",
    "power lost before a write",
    "proposal late",
    "proposed again",
    "read of the only voter",
    "retained segments found at start",
    "session closed under a gateway",
    "snapshot lost on its way",
    "snapshot received",
    "snapshot recorded",
    "snapshot sent",
    "state hashes compared",
    "torn tail cut off",
    "write torn by a power loss",
)
"""The coverage points that a long run must reach."""
LONG_RUN: Final = 1000
"""A run with at least this many seeds must reach every coverage point."""
COVERAGE: Final = {
    Cluster: (POINTS, LONG_RUN),
    mistakes.any_mistakes: (mistakes.POINTS, 200),
    wrong_data.WrongData: (wrong_data.POINTS, 100),
}
"""The coverage points of each kind of cluster, and the number of seeds that must reach them."""
MODES: Final = {
    Replacing: ("--manage-members", "also lose disks"),
    mistakes.any_mistakes: ("--mistakes", "also make operators' mistakes"),
    wrong_data.WrongData: ("--wrong-data", "damage one member, or let it compute a wrong result"),
    wrong_data.RestoredApart: ("--restored-apart", "begin with different rolling hashes"),
}


def _numbers(text: str) -> range | count[int]:
    first, dots, last = text.partition("..")
    if dots and not last:
        return count(int(first))
    return range(int(first), int(last or first) + (not last))


class _InTime:
    """Yields seeds until time runs out. `over` is True if some seeds were left."""

    def __init__(self, seeds: Iterable[int], seconds: float, jobs: int) -> None:
        self._seeds = seeds
        self._until = time.monotonic() + seconds
        # Without a limit, the pool would consume all seeds at once.
        self._capacity = Semaphore(2 * jobs)
        self.over = False

    def __iter__(self) -> Iterator[int]:
        for seed in self._seeds:
            self._capacity.acquire()
            if time.monotonic() >= self._until:
                self.over = True
                return
            yield seed

    def done(self) -> None:
        """Record that one seed has finished."""
        self._capacity.release()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run what the command line asks for; return the exit status."""
    parser = argparse.ArgumentParser(prog="tests.sim", description=__doc__)
    parser.add_argument("--seed", type=int, help="run one seed and print its trace")
    parser.add_argument("--seeds", type=_numbers, default=range(2000), help="A..B, B excluded; A..")
    parser.add_argument("--minutes", type=float, default=10.0, help="a bound")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    for kind, (flag, text) in MODES.items():
        parser.add_argument(flag, dest="make", action="store_const", const=kind, help=text)
    options = parser.parse_args(arguments)
    make = options.make or Cluster
    if options.seed is not None:
        report = run_seed(options.seed, tracing=True, make=make)
        _print("\n".join(report.log))
        _print(report.error or f"seed {options.seed}: ok, {report.operations} operations")
        return bool(report.error)
    return _many(options.seeds, options.minutes, options.jobs, make)


def _many(
    seeds: range | count[int], minutes: float, jobs: int, make: Callable[..., Cluster]
) -> int:
    started = time.monotonic()
    todo = _InTime(seeds, 60 * minutes, jobs)
    reports = []
    for report in _reports(todo, jobs, make):
        todo.done()
        if report.error:
            again = f"make sim SEED={report.seed}"
            if make is not Cluster:
                again = f"python -m tests.sim {MODES[make][0]} --seed {report.seed}"
            _print(f"seed {report.seed} failed: {report.error}\n{again}")
        reports.append(report)
    points, long_run = COVERAGE.get(make, (POINTS, inf))
    summary = summarize(reports, time.monotonic() - started, points)
    for kind, times in sorted(summary["faults"].items()):
        _print(f"{times:9d} {kind}")
    _print("points not reached: " + (", ".join(summary["points_missing"]) or "none"))
    _print(
        f"{len(reports)} seeds, {summary['seeds_per_second']} a second, "
        f"{summary['simulated_hours']} simulated hours, {len(summary['failed'])} failed, "
        f"{len(summary['undecided'])} histories undecided"
    )
    _print(json.dumps(summary))
    unfinished = isinstance(seeds, range) and todo.over
    if unfinished:
        _print(f"{minutes:g} minutes were over before the last seed")
    unmet = len(reports) >= long_run and summary["points_missing"]
    return int(bool(summary["failed"] or unfinished or unmet))


def _reports(seeds: Iterable[int], jobs: int, make: Callable[..., Cluster]) -> Iterator[Report]:
    run = partial(run_seed, make=make)
    gc.freeze()  # the collector would otherwise walk all modules, again and again
    gc.set_threshold(100_000)
    if jobs == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.Pool(jobs) as pool:
        yield from pool.imap_unordered(run, seeds)


def summarize(
    reports: list[Report], seconds: float, wanted: Sequence[str] = POINTS
) -> dict[str, Any]:
    """Return the summary of many runs, which should have reached the `wanted` points."""
    faults: Counter[str] = Counter()
    points: Counter[str] = Counter()
    for report in reports:
        faults += report.faults
        points += report.points
    recoveries = sorted(report.recovery_seconds for report in reports if not report.error)
    missing = [point for point in wanted if not points[point]]
    return {
        "seeds": len(reports),
        "failed": [report.seed for report in reports if report.error],
        "undecided": [report.seed for report in reports if report.undecided],
        "seeds_per_second": round(len(reports) / seconds, 2),
        "simulated_hours": round(sum(report.seconds for report in reports) / 3600, 3),
        "events": sum(report.events for report in reports),
        "operations": sum(report.operations for report in reports),
        "unknown_outcomes": sum(report.unknown for report in reports),
        "elections": sum(report.elections for report in reports),
        "recovery_seconds_median": recoveries[len(recoveries) // 2] if recoveries else None,
        "recovery_seconds_max": recoveries[-1] if recoveries else None,
        "faults": dict(sorted(faults.items())),
        "points": dict(sorted(points.items())),
        "points_missing": missing,
        "points_reached": f"{len(wanted) - len(missing)} of {len(wanted)}",
    }


def _print(text: str) -> None:
    print(text, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
