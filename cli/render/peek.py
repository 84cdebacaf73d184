"""Renders the output of `troupectl peek`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from rich.console import Group, RenderableType
from rich.text import Text

from trouped.cli.render.colors import coloured
from trouped.cli.render.state import SILENT, summary
from trouped.cli.render.table import Column, table
from trouped.observe.units import seconds

COLUMNS: Final = (
    Column("from"),
    Column("type"),
    Column("items", right=True),
    Column("age", right=True),
    Column("seq", right=True, rank=2),
    Column("bytes", right=True, rank=1),
)


def render(found: dict[str, Any], width: int) -> RenderableType:
    """Render the message that an actor is handling, its queued messages and its reported state."""
    actor = found["actor"]
    doing = "idle"
    if actor["doing"]:
        doing = f"handling {actor['doing']} for {seconds(actor['doing_seconds'])}"
    head = Text.assemble((actor["name"], "bold"), "  ", coloured(actor["state"]))
    head.append(f"  pid {actor['pid'] or '-'}  {doing}")
    waiting = ", ".join(f"{count} from {name}" for name, count in found["waiting"].items())
    parts: list[RenderableType] = [head, Text(f"in the mailbox: {waiting or 'nothing'}")]
    if found["messages"]:
        rows = [_cells(one, one["age_seconds"]) for one in found["messages"]]
        parts += [
            Text(),
            table(COLUMNS, rows, width, "queued messages, as recorded by their senders"),
        ]
    if found["queued"] is None:
        return Group(*parts, Text(f"{actor['name']} {SILENT}", "yellow"))
    if taken := found["queued"].get("queued"):
        parts += [Text(), _taken(taken, width)]
    if found["stats"]:
        parts += [
            Text(),
            Text("state reported by the actor", "bold"),
            summary(found["stats"], width),
        ]
    return Group(*parts)


def _taken(messages: Sequence[dict[str, Any]], width: int) -> RenderableType:
    rows = [_cells(one, one["age_ms"] / 1000) for one in messages]
    return table(COLUMNS, rows, width, "received but not yet handled")


def _cells(one: dict[str, Any], age: float) -> tuple[str, ...]:
    numbers = str(one["items"]), seconds(age), str(one["sequence"]), str(one["bytes"])
    return one["sender"], one["type"], *numbers
