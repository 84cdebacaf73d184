"""The suites name tests that exist, and cover every guarantee."""

import re
import tomllib
from importlib import import_module

import pytest

from tests.sim.scenarios.catalog import SCENARIOS
from tests.verify.suites import GATE, ROOT, SEARCH

TESTS_OF_GUARANTEES = tomllib.loads((ROOT / "tests/verify/guarantees.toml").read_text())


def test_the_named_tests_exist() -> None:
    for suite in (*GATE.values(), *SEARCH.values()):
        for test in suite.tests:
            module, _, function = test.partition("[")[0].partition("::")
            assert f"def {function}{'(' * bool(function)}" in (ROOT / module).read_text(), test


def test_the_manual_lists_the_suites() -> None:
    manual = (ROOT / "docs/internals/testing.md").read_text()

    assert "".join(f"| `{one.name}` | {one.shows} |\n" for one in GATE.values()) in manual
    rows = (f"| `{one.name}` | {one.percent} % | {one.shows} |\n" for one in SEARCH.values())
    assert "".join(rows) in manual


def test_every_guarantee_names_a_test() -> None:
    page = (ROOT / "docs/start/guarantees.md").read_text().partition("## Exceptions")[0]
    text = re.sub(r"\*\*|\[|\]\(.*?\)|\| Fault \|.*", "", page)
    statements = re.findall(r"(?:^- |^\| |^## Fair shares\n\n)(.*)", text, re.MULTILINE)

    assert [one for one in statements if not one.startswith(tuple(TESTS_OF_GUARANTEES))] == []
    assert len(statements) == len(TESTS_OF_GUARANTEES)


@pytest.mark.long
@pytest.mark.parametrize("test", sorted(set(TESTS_OF_GUARANTEES.values()) - set(SCENARIOS)))
def test_a_guarantees_test_runs_in_ci_or_in_the_gate(test: str) -> None:
    path, name = f"tests/{test}".split("::")
    module = import_module(path.removesuffix(".py").replace("/", "."))
    marks = [getattr(one, "pytestmark", []) for one in (module, getattr(module, name))]
    gated = {one.partition("[")[0] for suite in GATE.values() for one in suite.tests}

    is_slow = any(one.name == "slow" for some in marks for one in _as_list(some))
    assert not is_slow or gated & {path, f"{path}::{name}"}


def _as_list(marks):
    return marks if isinstance(marks, list) else [marks]
