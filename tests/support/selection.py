"""A pytest plugin that divides the whole suite into the default tests and the long ones.

The default suite has the fast tests, and the costly ones of the modules in SAMPLE. All other costly
tests count as `long`. Tests that are selected by their paths have only the marks in their source.
"""

import re
from pathlib import Path
from typing import Final

import pytest

COSTLY: Final = frozenset({"e2e", "thorough"})
SAMPLE: Final = (
    "tests/sim/test_scenarios.py",
    "tests/integration/durability/test_kill.py",
    "tests/integration/cluster_faults/test_serving.py",
    "tests/integration/actor_faults/test_frozen_actors.py",
    "tests/integration/durability/test_quarantine.py",
    "tests/integration/isolate/test_isolated.py",
    "tests/compat/differential/test_json.py",
    "tests/integration/durability/test_power_loss.py",
    "tests/integration/lease/test_lease_member.py",
    "tests/integration/cluster_faults/test_egress.py",
    "tests/integration/member/test_auth.py",
    "tests/integration/member/test_v2.py",
    "tests/integration/watch/test_streams.py",
    "tests/integration/member/test_members.py",
    "tests/integration/member/test_permissions_during_reads.py",
    "tests/integration/member/test_stop.py",
    "tests/integration/observe/test_member.py",
    "tests/integration/supervisor/test_startup_imports.py",
    "tests/integration/docs/test_pages.py",
    "tests/unit/test_packages.py",
)
"""About 100 process tests across the guarantees and the ways to use trouped, the longest first."""


def is_whole_suite(config: pytest.Config) -> bool:
    return config.args == config.getini("testpaths")


def counts_as_long(path: Path, marks: set[str], config: pytest.Config) -> bool:
    if COSTLY.isdisjoint(marks) or not is_whole_suite(config):
        return False
    return path.relative_to(config.rootpath).as_posix() not in SAMPLE


def is_left_out(path: Path, config: pytest.Config) -> bool:
    """Whether an expression like `-m "not a and not b"` excludes a mark of the whole module."""
    chosen: str = config.option.markexpr
    if path.suffix != ".py" or not re.fullmatch(r"not \w+( and not \w+)*", chosen):
        return False
    found = re.search(r"^pytestmark = ([^\[\n]+|\[[^\]]+\])", path.read_text(), re.MULTILINE)
    marks = set(re.findall(r"pytest\.mark\.(\w+)", found[1]) if found else ())
    if counts_as_long(path, marks, config):
        marks.add("long")
    return not marks.isdisjoint(chosen.split())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip importing modules that `-m` deselects entirely; this saves a third of `make quick`."""
    return True if is_left_out(collection_path, config) else None


def pytest_itemcollected(item: pytest.Item) -> None:
    if counts_as_long(item.path, {mark.name for mark in item.iter_markers()}, item.config):
        item.add_marker("long")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run the costly files first, and those with `alone` tests last.

    That way no worker is left with a long file at the end, and no `alone` test waits for one.
    """
    if hasattr(config, "workerinput"):
        places = {item.path: 2 for item in items}
        for mark, place in (("thorough", 1), ("e2e", 0), ("alone", 3)):
            places |= {item.path: place for item in items if item.get_closest_marker(mark)}
        places |= {config.rootpath / name: n for n, name in enumerate(SAMPLE, -len(SAMPLE))}
        items.sort(key=lambda item: places[item.path])
