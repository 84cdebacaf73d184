"""`troupectl state` for people: a line for each figure, nested ones by dotted names."""

from __future__ import annotations

from typing import Any, Final

from rich.console import RenderableType
from rich.text import Text

from trouped.cli.render.table import Column, table

COLUMNS: Final = (Column(""), Column("", wraps=True, room=16))
SILENT: Final = "does not answer: frozen, dead or not up yet"
WORDS: Final = {None: "-", True: "yes", False: "no"}


def drawn(found: dict[str, Any], width: int) -> RenderableType:
    """Draw what an actor says of itself."""
    if not found["answers"]:
        return Text(f"{found['actor']} {SILENT}")
    return summary(found["state"], width)


def summary(state: dict[str, Any], width: int) -> RenderableType:
    """Draw an answer of an actor."""
    rows = flat(state)
    return table(COLUMNS, rows, width) if rows else Text("nothing to tell")


def flat(value: Any, prefix: str = "") -> list[tuple[str, str]]:
    """Return the leaves of nested maps and lists with dotted names.

    What stands in a list is known by its name or id if it has one, else by its place.
    """
    if isinstance(value, dict):
        pairs = [(str(key), one) for key, one in value.items()]
    elif isinstance(value, list):
        pairs = [(_named(one) or str(place), one) for place, one in enumerate(value)]
    else:
        word = WORDS[value] if value is None or isinstance(value, bool) else str(value) or "-"
        return [(prefix, word)]
    found: list[tuple[str, str]] = []
    for key, one in pairs:
        found += flat(one, f"{prefix}.{key}" if prefix else key)
    return found


def _named(value: Any) -> str:
    return str(value.get("name") or value.get("id") or "") if isinstance(value, dict) else ""
