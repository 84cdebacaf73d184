"""Formats the results as one table, and puts it into the manual."""

from __future__ import annotations

from collections import Counter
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
    if result.retried:
        return "passed with retries"
    return "passed" if result.passed else "**not verified:** not run"


def speed(suite: Suite, result: Result) -> str:
    """Return the measured ratios, and name every test that was late or retried."""
    parts = {
        "": [f"{figure} {ratio:.2f}" for figure, ratio in result.ratios.items()],
        "**regression:** " if suite.compares_speed else "late: ": result.late,
        "retried: ": [
            test if count == 1 else f"{test} ({count} times)"
            for test, count in Counter(result.retried).items()
        ],
    }
    return "; ".join(label + ", ".join(items) for label, items in parts.items() if items)


def format_table(results: Mapping[Suite, Result]) -> str:
    lines = [
        "| Guarantee | Suite | Amount | Safety and liveness | Speed |",
        "|---|---|---|---|---|",
    ]
    for suite, result in results.items():
        amounts = {"test" if result.passed == 1 else "tests": result.passed, **result.amounts}
        amount = ", ".join(f"{count:,} {unit}" for unit, count in amounts.items())
        cells = suite.guarantee, f"`{suite.name}`", amount, verdict(result), speed(suite, result)
        row = " | ".join(cell.replace("|", r"\|") for cell in cells)
        lines.append(" ".join(f"| {row} |".split()))
    return "\n".join(lines) + "\n"


def page_with(text: str) -> str:
    """Return the manual's page with `text` in place of its table."""
    before, rest = PAGE.read_text().split(BEGIN)
    return f"{before}{BEGIN}{text}{END}{rest.split(END)[1]}"
