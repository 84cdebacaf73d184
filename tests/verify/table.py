"""Formats the results as one table, and puts it into the manual."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from tests.verify.results import Result
from tests.verify.suites import ROOT, Suite

PAGE: Final = ROOT / "docs" / "internals" / "testing.md"
BEGIN, END = "<!-- verify -->\n", "<!-- /verify -->\n"


def verdict(result: Result) -> str:
    """Return "passed" only if tests ran, and none failed or was skipped."""
    if result.failures:
        return "**failed:** " + ", ".join(result.failures)
    if result.skip_reasons:
        reasons = "; ".join(dict.fromkeys(result.skip_reasons))
        return f"**not verified:** {len(result.skip_reasons)} skipped ({reasons})"
    return "passed" if result.passed else "**not verified:** not run"


def format_table(results: Mapping[Suite, Result]) -> str:
    lines = ["| Guarantee | Suite | Amount | Result |", "|---|---|---|---|"]
    for suite, result in results.items():
        amounts = {"test" if result.passed == 1 else "tests": result.passed, **result.amounts}
        amount = ", ".join(f"{count:,} {unit}" for unit, count in amounts.items())
        outcome = " ".join(verdict(result).split()).replace("|", r"\|")
        lines.append(f"| {suite.guarantee} | `{suite.name}` | {amount} | {outcome} |")
    return "\n".join(lines) + "\n"


def publish(text: str) -> None:
    before, rest = PAGE.read_text().split(BEGIN)
    PAGE.write_text(f"{before}{BEGIN}{text}{END}{rest.split(END)[1]}")
