"""Runs the tests without a mutant, to learn what each costs and which statements it reaches.

The result is kept until the test's file changes. It only selects tests, so a stale one can lower
the score, but not raise it. A set of statements is an integer, with a bit for each.
"""

from __future__ import annotations

import ast
import mmap
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial, reduce
from itertools import accumulate
from operator import or_
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

from tests.mutation import forked, sandbox
from tests.mutation.functions import Function, all_functions
from tests.mutation.sample import Mutant
from tests.mutation.saved import Saved

REACHED = Path("/tmp/reached")
"""A digit for each statement. All processes map it, so a mark outlasts `kill -9`."""
PRELUDE = f"""
if "__reached__" not in __builtins__:
    with open("{REACHED}", "r+b") as _file:
        __builtins__["__reached__"] = __import__("mmap").mmap(_file.fileno(), 0)
""".replace("__builtins__", 'vars(__import__("builtins"))')
TEST_SECONDS_MAX = 180


class Baseline:
    def __init__(self, tests: Sequence[pytest.Item], saved: Saved) -> None:
        self.seconds: dict[pytest.Item, float] = {}
        """For each test that passed: its CPU time or, if it starts processes, its duration."""
        self._reached: dict[pytest.Item, int] = {}
        self._probed: dict[Function, CodeType] = {}
        with saved.locked("statements"):  # old ones keep their numbers
            sites = [site for function in all_functions() for site in _sites(function)]
            saved["statements"] = sites = list(dict.fromkeys((saved["statements"] or []) + sites))
        self._numbers = {site: number for number, site in enumerate(sites)}
        groups = defaultdict(list)
        for test in tests:
            is_long = bool(test.get_closest_marker("long"))
            groups[test.path, forked.starts_processes(test), is_long].append(test)
        by_key = {
            f"{len(group)} tests {kind} in {path.read_text()}": group
            for (path, *kind), group in groups.items()
        }
        with ExitStack() as probes:
            saved.share({key: partial(self._measure, one, probes) for key, one in by_key.items()})
        for key, group in by_key.items():
            for test, (passed, seconds, reached) in zip(group, saved[key], strict=False):
                if passed:
                    self.seconds[test], self._reached[test] = seconds, int(reached, 16)

    def select(self, mutant: Mutant, budget_seconds: float) -> list[pytest.Item]:
        """Return tests without processes: the cheap, near and varied ones first."""
        package = f"tests/unit/{mutant.function.path.partition('/')[0]}/"
        variants: Counter[str] = Counter()
        ranks = {}
        for test in self._reaching(mutant, with_processes=False):
            variants[test.originalname] += 1
            weight = 1 if test.nodeid.startswith(package) else 20 * variants[test.originalname]
            ranks[test] = self.seconds[test] * weight
        return self._within(sorted(ranks, key=ranks.get), budget_seconds)

    def select_with_processes(self, mutant: Mutant, budget_seconds: float) -> list[pytest.Item]:
        """Prefer tests that reach what few others do in the mutant's module.

        Most tests merely pass through a module, and would not notice a fault in it.
        """
        tests = self._reaching(mutant, with_processes=True)
        rarity = dict.fromkeys(tests, 0.0)
        for site, number in self._numbers.items():
            if site.startswith(f"{mutant.function.path} "):
                reaching = [test for test in tests if self._reached[test] >> number & 1]
                for test in reaching:
                    rarity[test] += 1 / len(reaching)
        files: Counter[Path] = Counter()
        ranks = {}
        for test in sorted(tests, key=rarity.get, reverse=True):
            files[test.path] += 1
            ranks[test] = (1 + self.seconds[test] * files[test.path]) / rarity[test]
        chosen = self._within(sorted(ranks, key=ranks.get), budget_seconds)
        paths = [test.path for test in chosen]  # the tests of a file share their members
        return sorted(chosen, key=lambda test: (paths.index(test.path), tests.index(test)))

    def _reaching(self, mutant: Mutant, *, with_processes: bool) -> list[pytest.Item]:
        bit = 1 << self._numbers[mutant.site]
        found = (test for test, reached in self._reached.items() if reached & bit)
        return [test for test in found if forked.starts_processes(test) == with_processes]

    def _within(self, tests: list[pytest.Item], seconds: float) -> list[pytest.Item]:
        starts = accumulate((self.seconds[test] for test in tests), initial=0)
        return [test for test, start in zip(tests, starts, strict=False) if start < seconds]

    def unreached(self, functions: Sequence[Function]) -> list[str]:
        """Return the statements that no test executes."""
        reached = reduce(or_, self._reached.values(), 0)
        sites = (site for function in functions for site in _sites(function))
        return [site for site in sites if not reached >> self._numbers[site] & 1]

    def _measure(self, tests: Sequence[pytest.Item], probes: ExitStack) -> list[Any]:
        if not self._probed:
            texts = {one: _Probes(one, self._numbers).text() for one in all_functions()}
            self._probed = {one: one.compile(text) for one, text in texts.items()}
            probes.enter_context(sandbox.rewritten(texts, PRELUDE))
        REACHED.write_bytes(b"0" * len(self._numbers))
        REACHED.chmod(0o666)  # some tests run a member as another user
        return forked.in_child(self._run_probed(tests))

    def _run_probed(self, tests: Sequence[pytest.Item]) -> Iterator[Any]:
        with REACHED.open("r+b") as file:
            digits = mmap.mmap(file.fileno(), 0)
        for function, code in self._probed.items():
            function.live.__globals__["__reached__"] = digits
            function.live.__code__ = code
        clock = time.monotonic if forked.starts_processes(tests[0]) else time.process_time
        fixtures, start = _SharedFixtures(digits), clock()
        tests[0].config.pluginmanager.register(fixtures)
        results = forked.run(tests, [TEST_SECONDS_MAX] * len(tests))
        for test, passed in zip(tests, results, strict=True):
            inherited = (fixtures.reached.get(name, 0) for name in test.fixturenames)
            yield passed, clock() - start, hex(reduce(or_, inherited, _as_set(digits)))
            digits[:], start = b"0" * len(digits), clock()


class _SharedFixtures:
    """A pytest plugin. What a shared member ran at its start counts for all of its tests."""

    def __init__(self, digits: mmap.mmap) -> None:
        self._digits = digits
        self.reached: dict[str, int] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef):
        value = yield
        if fixturedef.scope != "function":
            self.reached[fixturedef.argname] = _as_set(self._digits)
        return value


def _as_set(digits: mmap.mmap) -> int:
    return int(digits[::-1], 2)


def _sites(function: Function) -> list[str]:
    _, *nodes = ast.walk(ast.parse(function.text).body[0])
    return [function.site(node) for node in nodes if isinstance(node, ast.stmt)]


class _Probes(ast.NodeTransformer):
    """Inserts an assignment before each statement, which is much cheaper than tracing."""

    def __init__(self, function: Function, numbers: dict[str, int]) -> None:
        self._function, self._numbers = function, numbers

    def text(self) -> str:
        return ast.unparse(self.generic_visit(ast.parse(self._function.text).body[0]))

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        if isinstance(node, ast.stmt):
            number = self._numbers[self._function.site(node)]
            return [*ast.parse(f"__reached__[{number}] = {ord('1')}").body, node]
        return node
