"""Reads the suites of the release check and of the search from suites.toml."""

import re
import tomllib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


@dataclass(frozen=True)
class Suite:
    name: str
    shows: str
    tests: tuple[str, ...]
    """Modules and tests, as pytest takes them."""
    alone: bool = False
    percent: int = 0
    beside: str = ""
    """A suite of the search that uses the CPU time which this one leaves idle."""


def _read(command: str) -> dict[str, Suite]:
    table = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())[command]
    return {
        name: Suite(name, **fields | {"tests": tuple(f"tests/{one}" for one in fields["tests"])})
        for name, fields in table.items()
    }


def _with_others(suites: dict[str, Suite]) -> dict[str, Suite]:
    """Add to `others` the modules that no suite names, so that every slow test runs at times."""
    taken = {test.partition("::")[0] for suite in suites.values() for test in suite.tests}
    modules = [
        str(path.relative_to(ROOT))
        for path in sorted(ROOT.glob("tests/**/test_*.py"))
        if re.search(r"mark\.slow|tiered\(|\breleased\b", path.read_text())
    ]
    others = tuple(module for module in modules if module not in taken)
    return suites | {"others": replace(suites["others"], tests=suites["others"].tests + others)}


GATE: Final = _read("gate")
SEARCH: Final = _with_others(_read("search"))
