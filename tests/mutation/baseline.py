"""Runs the tests without a mutant, to learn what each costs and which statements it reaches.

The result is kept until the test's file changes. It only selects tests, so a stale one can lower
the score, but not raise it.
"""

from __future__ import annotations

import ast
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import accumulate
from types import CodeType
from typing import Any

import pytest

from tests.mutation import forked
from tests.mutation.functions import Function, all_functions
from tests.mutation.sample import Mutant
from tests.mutation.saved import Saved


class Baseline:
    def __init__(self, tests: Sequence[pytest.Item], saved: Saved) -> None:
        self.seconds: dict[pytest.Item, float] = {}
        """The CPU time of each test that passed."""
        self._reaching: dict[str, list[pytest.Item]] = defaultdict(list)
        files = defaultdict(list)
        for test in tests:
            files[test.path].append(test)
        for path, in_file in files.items():
            key = f"{len(in_file)} tests in {path.read_text()}"
            if key not in saved:
                saved[key] = forked.in_child(_measure(in_file, _probed_code()))
            for test, (passed, seconds, sites) in zip(in_file, saved[key], strict=False):
                if passed:
                    self.seconds[test] = seconds
                    for site in sites:
                        self._reaching[site].append(test)

    def select(self, mutant: Mutant, budget_seconds: float) -> list[pytest.Item]:
        """Return tests that reach the mutant: the cheap, near and varied ones first."""
        package = f"tests/unit/{mutant.function.path.partition('/')[0]}/"
        variants: Counter[str] = Counter()
        ranks = {}
        for test in self._reaching[mutant.site]:
            variants[test.originalname] += 1
            weight = 1 if test.nodeid.startswith(package) else 20 * variants[test.originalname]
            ranks[test] = self.seconds[test] * weight
        tests = sorted(ranks, key=ranks.get)
        starts = accumulate((self.seconds[test] for test in tests), initial=0)
        return [test for test, start in zip(tests, starts, strict=False) if start < budget_seconds]

    def unreached(self, function: Function) -> list[str]:
        """Return the statements that no test executes."""
        _, *nodes = ast.walk(ast.parse(function.text).body[0])
        sites = [function.site(node) for node in nodes if isinstance(node, ast.stmt)]
        return [site for site in sites if not self._reaching[site]]


class _Probes(ast.NodeTransformer):
    """Inserts a call before each statement, which is much cheaper than tracing."""

    def __init__(self, function: Function) -> None:
        self._function = function

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        if isinstance(node, ast.stmt):
            return [*ast.parse(f"__reach__({self._function.site(node)!r})").body, node]
        return node


@cache
def _probed_code() -> dict[Function, CodeType]:
    return {
        one: one.compile(ast.unparse(_Probes(one).generic_visit(ast.parse(one.text).body[0])))
        for one in all_functions()
    }


def _measure(tests: Sequence[pytest.Item], probed: dict[Function, CodeType]) -> Iterator[Any]:
    reached: set[str] = set()
    for function, code in probed.items():
        function.live.__globals__["__reach__"] = reached.add
        function.live.__code__ = code
    start = time.process_time()
    for passed in forked.run(tests, [60] * len(tests)):
        yield passed, time.process_time() - start, list(reached)
        reached.clear()
        start = time.process_time()
