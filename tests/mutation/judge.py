"""Decides whether the tests catch a mutant."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile

import pytest

from tests.mutation import forked
from tests.mutation.baseline import Baseline
from tests.mutation.sample import Mutant


class Judge:
    def __init__(self, baseline: Baseline, budget_seconds: float) -> None:
        self._baseline = baseline
        self._budget_seconds = budget_seconds
        self._passes: dict[pytest.Item, bool] = {}

    def killer(self, mutant: Mutant) -> str | None:
        """Return a test that fails or hangs with the mutant, and passes without it."""
        tests = self._baseline.select(mutant, self._budget_seconds)
        while (passed := len(forked.in_child(self._until_failure(tests, mutant)))) < len(tests):
            failed, *tests = tests[passed:]
            if failed not in self._passes:
                self._passes[failed] = bool(forked.in_child(self._until_failure([failed], None)))
            # Alone, the test cannot fail because of the unusual order of those before it.
            if self._passes[failed] and not (
                passed and forked.in_child(self._until_failure([failed], mutant))
            ):
                return failed.nodeid
        return None

    def _until_failure(self, tests: Sequence[pytest.Item], mutant: Mutant | None) -> Iterator[bool]:
        if mutant:
            mutant.function.live.__code__ = mutant.function.compile(mutant.text)
        limits = [2 + 4 * self._baseline.seconds[test] for test in tests]
        yield from takewhile(bool, forked.run(tests, limits))
