"""Renders the output of `troupectl state`: one line per value, with dotted names."""

from __future__ import annotations

from typing import Any, Final

from rich.console import RenderableType
from rich.text import Text

from trouped.cli.render.table import Column, table

COLUMNS: Final = (Column(""), Column("", wraps=True, min_width=16))
SILENT: Final = "is not responding: it is frozen, dead or still starting"
LITERALS: Final = {None: "-", True: "yes", False: "no"}


def render(found: dict[str, Any], width: int) -> RenderableType:
    """Render the state that an actor reports, or a note that it did not respond."""
    if not found["answers"]:
        return Text(f"{found['actor']} {SILENT}")
    return summary(found["state"], width)


def summary(state: dict[str, Any], width: int) -> RenderableType:
    """Render an actor's state as a table of names and values."""
    rows = flat(state)
    return table(COLUMNS, rows, width) if rows else Text("no state reported")


def flat(value: Any, prefix: str = "") -> list[tuple[str, str]]:
    """Flatten nested maps and lists into (dotted name, text) pairs.

    A list item is identified by its name or id if it has one, otherwise by its position.
    """
    if isinstance(value, dict):
        pairs = [(str(key), one) for key, one in value.items()]
    elif isinstance(value, list):
        pairs = [(_named(one) or str(position), one) for position, one in enumerate(value)]
    else:
        text = LITERALS[value] if value is None or isinstance(value, bool) else str(value) or "-"
        return [(prefix, text)]
    found: list[tuple[str, str]] = []
    for key, one in pairs:
        found += flat(one, f"{prefix}.{key}" if prefix else key)
    return found


def _named(value: Any) -> str:
    return str(value.get("name") or value.get("id") or "") if isinstance(value, dict) else ""
