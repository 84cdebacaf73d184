"""Renders the health model's findings: in full for `troupectl doctor`, and briefly for `top`."""

from __future__ import annotations

from typing import Any, Final

from rich.console import Group, RenderableType
from rich.text import Text

STYLES: Final = {"ok": "green", "info": "cyan", "warning": "yellow", "critical": "bold red"}
HEADER_FINDINGS: Final = 3
_INDENT: Final = " " * 10


def render(report: dict[str, Any], width: int) -> RenderableType:
    """Render every finding with its remedy, or the verdict if there is none."""
    lines = []
    for finding in report["findings"]:
        lines += [
            _labelled(finding["severity"], finding["effect"]),
            Text.assemble(_INDENT, ("Cause:  ", "dim"), finding["cause"]),
            Text.assemble(_INDENT, ("Remedy: ", "dim"), finding["remedy"]),
            Text.assemble(_INDENT, ("Manual: ", "dim"), finding["manual"]),
            Text(),
        ]
    return Group(*lines[:-1]) if lines else header(report)


def header(report: dict[str, Any]) -> RenderableType:
    """Render the verdict, and the next findings without their remedies."""
    findings = report["findings"]
    if not findings:
        return Text(report["verdict"]["text"], STYLES["ok"])
    lines = [
        _labelled(finding["severity"], f"{finding['effect']}: {finding['cause']}")
        for finding in findings[:HEADER_FINDINGS]
    ]
    hidden = len(findings) - len(lines)
    more = f"{hidden} more, and the remedies" if hidden else "the remedies"
    return Group(*lines, Text(f"{_INDENT}troupectl doctor shows {more}.", "dim"))


def _labelled(severity: str, text: str) -> Text:
    return Text.assemble((severity.upper().ljust(len(_INDENT)), STYLES.get(severity, "")), text)
