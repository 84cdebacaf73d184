"""One job: draws a sample of mutants, judges its share, and reports those that survive."""

# ruff: noqa: T201

from __future__ import annotations

import argparse
import gc
import sys
import tempfile
from collections import Counter
from functools import partial
from hashlib import sha256

import pytest
from hypothesis import Phase, given, settings, strategies

from tests.mutation.baseline import Baseline
from tests.mutation.functions import CORE, WIRING, Function, all_functions
from tests.mutation.judge import Judge
from tests.mutation.options import parse
from tests.mutation.sample import Mutant, draw, equivalents
from tests.mutation.sandbox import STATE
from tests.mutation.saved import Saved
from tests.support.sources import PACKAGE, ROOT, TOP_LEVEL


class Campaign:
    """A pytest plugin that judges mutants instead of running the collected tests once."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self.failed = False

    def pytest_sessionstart(self) -> None:
        phases = (Phase.explicit, Phase.generate)  # no shrinking
        settings.register_profile("mutants", settings(), phases=phases, report_multiple_bugs=False)
        settings.load_profile("mutants")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("errors during collection")
        options, paths = self._options, tuple(self._options.paths)
        functions = [one for one in all_functions() if one.path.startswith(paths)]
        if not functions:
            raise pytest.UsageError(f"no function in {paths}; choose paths in {CORE + WIRING}")
        given(strategies.integers())(lambda _: None)()  # children inherit Hypothesis's slow start
        gc.freeze()
        baseline = Baseline(session.items, Saved(STATE / "baseline"))
        if not options.job:
            unused = [f"{test.nodeid}\n" for test in session.items if test not in baseline.seconds]
            unreached = [f"{site}\n" for site in baseline.unreached(functions)]
            (STATE / "unused.txt").write_text("".join(unused))
            (STATE / "unreached.txt").write_text("".join(unreached))
            print(f"{len(unused)} tests fail with probes or in the sandbox; see {STATE}/unused.txt")
            print(f"{len(baseline.seconds)} tests pass, and miss {len(unreached)} statements")
        self._judge_sample(functions, Judge(baseline, options.seconds, options.process_seconds))
        return True

    def _judge_sample(self, functions: list[Function], judge: Judge) -> None:
        options, version = self._options, fingerprint(self._options)
        sample, population = draw(
            functions, options.operators, options.seed, options.count, Saved(STATE / "operators")
        )
        gc.freeze()
        results, equivalent = Saved(STATE / "results"), equivalents()

        def verdict(mutant: Mutant) -> str | None:
            if not (options.survivors and (results[mutant.name] or mutant.name in equivalent)):
                results[mutant.name] = killer = judge.killer(mutant)
                print(f"{'caught' if killer else 'missed'} in {mutant.function}", flush=True)
            return results[mutant.name]

        results.share({version + one.name: partial(verdict, one) for one in sample})
        if not options.job:
            self._report([(one, results[version + one.name]) for one in sample], population)

    def _report(self, sample: list[tuple[Mutant, str | None]], population: int) -> None:
        options, equivalent = self._options, equivalents()
        counts: Counter[str] = Counter()
        for number, (mutant, killer) in enumerate(sample, 1):
            uncaught = "equivalent" if mutant.name in equivalent else "survived"
            counts["caught" if killer else uncaught] += 1
            if not killer:
                print(f"{number:4} {uncaught} {mutant.name}", flush=True)
            elif mutant.name in equivalent:
                print(f"{number:4} listed as equivalent, but {killer} catches {mutant.name}")
        relevant = counts["caught"] + counts["survived"]
        score = counts["caught"] / relevant if relevant else 1
        print(
            f"Seed {options.seed}, {len(sample)} of {population} mutants: "
            f"{counts['caught']} caught, {counts['survived']} survived, "
            f"{counts['equivalent']} equivalent. Score: {score:.1%}"
        )
        self.failed = score < options.goal


def fingerprint(options: argparse.Namespace) -> str:
    """Return a hash of everything on which a verdict depends."""
    digest = sha256(repr((options.tests, options.marks, options.survivors)).encode())
    digest.update(f"{options.seconds} {options.process_seconds}".encode())
    for directory in sorted([PACKAGE, *(ROOT / name for name in ("tests", *TOP_LEVEL))]):
        for path in sorted(directory.rglob("*")):
            if path.is_file() and path.parent.name not in ("__pycache__", "equivalent"):
                digest.update(path.read_bytes())
    return digest.hexdigest()


def main() -> int:
    options = parse()
    campaign = Campaign(options)
    with tempfile.TemporaryDirectory(prefix="mutants-") as scratch:
        arguments = [*options.tests, "-m", options.marks, "-q", "--no-summary"]
        arguments.append(f"--basetemp={scratch}")
        return pytest.main(arguments, plugins=[campaign]) or int(campaign.failed)


if __name__ == "__main__":
    sys.exit(main())
