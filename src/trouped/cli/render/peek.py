"""Renders the output of `troupectl peek`."""

from __future__ import annotations

from typing import Any, Final

from rich.console import Group, RenderableType
from rich.text import Text

from trouped.cli.render.colors import coloured
from trouped.cli.render.state import SILENT, summary
from trouped.cli.render.table import Column, table
from trouped.observe.peek import LISTED_MAX
from trouped.observe.peers import label
from trouped.observe.units import counted, seconds

COLUMNS: Final = (
    Column("from"),
    Column("age", right=True),
    Column("items", right=True, rank=2),
    Column("seq", right=True, rank=3),
    Column("bytes", right=True, rank=1),
    Column("message", wraps=True, min_width=12),
)


def render(found: dict[str, Any], width: int, rows_max: int = LISTED_MAX) -> RenderableType:
    """Render the message that an actor is handling, its waiting messages and its reported state."""
    parts: list[RenderableType] = [*_head(found)]
    if rows := [_cells(one) for one in found["messages"][:rows_max]]:
        parts += [Text(), table(COLUMNS, rows, width)]
    if (left_out := sum(found["waiting"].values()) - len(rows)) > 0:
        parts.append(Text(f"{left_out} not listed; the limit is {rows_max}", "yellow"))
    if found["queued"] is None:
        parts.append(Text(f"{found['actor']['name']} {SILENT}", "yellow"))
    elif found["stats"]:
        title = Text("state reported by the actor", "bold")
        parts += [Text(), title, summary(found["stats"], width)]
    return Group(*parts)


def _head(found: dict[str, Any]) -> list[Text]:
    """Return the lines above the table. Releases up to 0.5 report less."""
    actor = found["actor"]
    doing = "" if actor["state"] == "suspended" else "idle"
    if actor["doing"]:
        doing = f"handling {actor['doing']} for {seconds(actor['doing_seconds'])}"
    head = Text.assemble((actor["name"], "bold"), "  ", coloured(actor["state"]))
    lines = [head.append(f"  pid {actor['pid'] or '-'}  {doing}")]
    if found.get("notice"):
        lines.append(Text(found["notice"], "yellow"))
    for one in found.get("handling", ()):
        lines.append(Text(f"in progress: {one['summary']}, from {label(one, 'sender')}"))
    waiting = [f"{count} from {name}" for name, count in found["waiting"].items()]
    for name, size in found.get("unread_bytes", {}).items():
        waiting.append(f"{counted(size, 'unread byte')} from {name}")
    if actor["name"] == "raft-node" and found["queued"] is None:
        waiting.append("an unknown amount from its peers")
    return [*lines, Text(f"in the mailbox: {', '.join(waiting) or 'nothing'}")]


def _cells(one: dict[str, Any]) -> tuple[str, ...]:
    age = "unknown" if one["age_seconds"] is None else seconds(one["age_seconds"])
    numbers = (
        "" if one[name] is None else str(one[name]) for name in ("items", "sequence", "bytes")
    )
    return label(one, "sender"), age, *numbers, one.get("summary", one["type"])
