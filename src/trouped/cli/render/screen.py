"""Fits a live view into the terminal's height."""

from __future__ import annotations

from rich.console import Console, Group, RenderableType
from rich.segment import SegmentLines
from rich.text import Text


def fitted(view: RenderableType, output: Console) -> RenderableType:
    """Return as much of `view` as fits, with a last line that counts the rows that do not."""
    lines = output.render_lines(view, pad=False)
    if len(lines) <= output.height:
        return SegmentLines(lines, new_lines=True)
    shown = lines[: output.height - 1]
    notice = f"{len(lines) - len(shown)} more rows cut off; --once shows all"
    return Group(SegmentLines(shown, new_lines=True), Text(notice, "yellow", no_wrap=True))
