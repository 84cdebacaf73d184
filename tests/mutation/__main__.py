"""Draws a sample of mutants, and reports those that the tests do not catch."""

# ruff: noqa: T201

from __future__ import annotations

import argparse
import gc
import sys
import tempfile
from collections import Counter
from hashlib import sha256

import pytest
from hypothesis import Phase, given, settings, strategies

from tests.mutation.baseline import Baseline
from tests.mutation.functions import PACKAGES, ROOT, Function, all_functions
from tests.mutation.judge import Judge
from tests.mutation.sample import OPERATORS, draw, equivalents
from tests.mutation.saved import Saved

GOAL = 0.95
STATE = ROOT / "build/mutants"
UNITS = (
    "raft",
    "kv",
    "policy",
    "storage",
    "api",
    "actors",
    "supervisor/bootstrap",
    "transport/peers/membership",
    "transport/peers/test_origin_check.py",
    "net/tls/test_pem_users.py",
)
TESTS = (*(f"tests/unit/{name}" for name in UNITS), "tests/sim", "tests/fuzz")
SELECTION = (
    *("-m", "not slow and not long and not e2e and not alone"),
    *("-k", "not a_broken_core and not replays_exactly"),  # these test the simulation itself
)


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
        paths = tuple(self._options.paths)
        functions = [one for one in all_functions() if one.path.startswith(paths)]
        if not functions:
            raise pytest.UsageError(f"no function in {paths}; choose paths in {PACKAGES}")
        given(strategies.integers())(lambda _: None)()  # children inherit Hypothesis's slow start
        gc.freeze()
        baseline = Baseline(session.items, Saved(STATE / "baseline"))
        for test in session.items:
            if test not in baseline.seconds:
                print(f"not used, because it fails without a mutant: {test.nodeid}")
        unreached = [f"{site}\n" for one in functions for site in baseline.unreached(one)]
        (STATE / "unreached.txt").write_text("".join(unreached))
        print(f"{len(baseline.seconds)} tests pass, and miss {len(unreached)} statements")
        self._judge_sample(functions, Judge(baseline, self._options.seconds))
        return True

    def _judge_sample(self, functions: list[Function], judge: Judge) -> None:
        options, version = self._options, fingerprint(self._options)
        sample, population = draw(
            functions, options.operators, options.seed, options.count, Saved(STATE / "operators")
        )
        gc.freeze()
        results, equivalent = Saved(STATE / "results"), equivalents()
        counts: Counter[str] = Counter()
        for number, mutant in enumerate(sample, 1):
            judged, killer = results[mutant.name] or (None, None)
            settled = options.survivors and (killer or mutant.name in equivalent)
            if judged != version and not settled:
                killer = judge.killer(mutant)
                results[mutant.name] = version, killer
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
        self.failed = score < GOAL


def fingerprint(options: argparse.Namespace) -> str:
    """Return a hash of everything on which a verdict depends."""
    digest = sha256(f"{options.tests} {options.seconds}".encode())
    for directory in sorted([ROOT / "tests", *(one.parent for one in ROOT.glob("*/py.typed"))]):
        for path in sorted(directory.rglob("*")):
            if path.is_file() and path.parent.name not in ("__pycache__", "equivalent"):
                digest.update(path.read_bytes())
    return digest.hexdigest()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    add = parser.add_argument
    add("paths", nargs="*", default=PACKAGES, help="the files or directories to mutate")
    add("--seed", type=int, default=1)
    add("--count", type=int, default=300)
    add("--seconds", type=float, default=10, help="the CPU time of the tests for one mutant")
    add("--operators", nargs="+", choices=OPERATORS, default=OPERATORS)
    add("--tests", nargs="+", default=TESTS)
    add("--survivors", action="store_true", help="skip mutants that were ever caught or explained")
    options = parser.parse_args()
    campaign = Campaign(options)
    with tempfile.TemporaryDirectory(prefix="mutants-") as scratch:
        arguments = [*options.tests, *SELECTION, "-q", "--no-summary", f"--basetemp={scratch}"]
        return pytest.main(arguments, plugins=[campaign]) or int(campaign.failed)


if __name__ == "__main__":
    sys.exit(main())
