"""`troupectl explain` for people: each request as a waterfall over the mailboxes."""

from __future__ import annotations

from typing import Any, Final

from rich.console import Group, RenderableType
from rich.text import Text

from trouped.cli.render.table import Column, table
from trouped.observe.explain import IN_MAILBOX, SYNCING
from trouped.observe.units import clock, counted, duration

BAR_MAX: Final = 40
TEXTS: Final = 60
"""What a line needs besides its bar."""


def drawn(found: dict[str, Any], width: int) -> RenderableType:
    """Draw the requests, the slowest first as they come."""
    if not found["slowest"]:
        return Text("no such request is in the recorders")
    parts: list[RenderableType] = []
    for one in found["slowest"]:
        parts += [Text(), *_waterfall(one, width)]
    return Group(*parts[1:])


def _waterfall(one: dict[str, Any], width: int) -> list[RenderableType]:
    room = max(8, min(BAR_MAX, width - TEXTS))
    columns = (
        Column("actor", room=11),
        Column("for", right=True, room=7),
        Column("", room=room),
        Column("what", wraps=True, room=20),
    )
    rows = [
        (
            span["actor"],
            duration(span["length_ns"]),
            Text(bar(span["start_ns"], span["length_ns"], one["total_ns"], room), "cyan"),
            _words(span),
        )
        for span in one["spans"]
    ]
    asked = one["kind"]
    if one["requests"]:
        asked += f" of {counted(one['requests'], 'request')}"
    began = f" at {clock(one['ts'])[:-4]}" if "ts" in one else ""
    return [
        Text(one["verdict"], "bold"),
        Text(f"{asked} by {one['gateway']}{began}", "dim"),
        table(columns, rows, width),
    ]


def _words(span: dict[str, Any]) -> str:
    if not span["behind"] or span["what"] == SYNCING:
        return str(span["what"])
    joint = " behind " if span["what"] == IN_MAILBOX else ": "
    return f"{span['what']}{joint}{span['behind']}"


def bar(start_ns: int, length_ns: int, total_ns: int, room: int = BAR_MAX) -> str:
    """Draw one span of a waterfall that is `room` characters wide."""
    if not total_ns:
        return ""
    left = min(room - 1, room * start_ns // total_ns)
    return " " * left + "█" * max(1, min(room - left, round(room * length_ns / total_ns)))
