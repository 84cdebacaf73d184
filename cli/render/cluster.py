"""Renders `troupectl top --endpoints`: the members of a cluster, and the actors of all of them."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from trouped.base.redaction import map_strings, printable
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.render import top
from trouped.cli.render.console import console
from trouped.cli.render.findings import STYLES, header
from trouped.cli.render.keyboard import quits
from trouped.cli.render.screen import fitted
from trouped.cli.render.table import Column, table
from trouped.observe.health.model import judged

COLUMNS: Final = (
    Column("member"),
    Column("id", rank=3),
    Column("role", min_width=8),
    Column("term", right=True),
    Column("revision", right=True),
    Column("lag", right=True, min_width=5),
    Column("unapplied", right=True, rank=1),
    Column("writes/s", right=True, rank=2),
    Column("condition", wraps=True),
)


def render(overview: dict[str, Any], width: int) -> RenderableType:
    """Render the leader, the verdict, a table of the members, and one of all their actors."""
    if "verdict" not in overview:  # from a member of release 0.3
        overview = judged(overview)
    members = overview["members"]
    leader = next((one["name"] for one in members if one["id"] == overview["leader"]), "")
    actors = [
        (member["name"] if position == 0 else "", *top.cells(actor))
        for member in members
        for position, actor in enumerate(member.get("actors", ()))
    ]
    return Group(
        Text(top.leadership(leader, overview["term"], overview["revision"]), "bold"),
        header(overview),
        table(COLUMNS, [_cells(member, _lag(member, members)) for member in members], width),
        Text(),
        table((Column("member"), *top.COLUMNS), actors, width),
    )


def show_live(overview: dict[str, Any], fetch: Callable[[], dict[str, Any]]) -> None:
    """Redraw every second until the user quits. While `fetch` fails, the last figures remain."""
    output = console()
    live = Live(console=output, auto_refresh=False, vertical_overflow="crop")
    status = Text()
    with quits() as wait_for_quit, live:
        while True:
            head = Text.assemble(time.strftime("%H:%M:%S  "), ("q: quit  ", "dim"), status)
            tables = render(map_strings(printable, overview), output.width)
            live.update(fitted(Group(head, tables), output), refresh=True)
            if wait_for_quit(top.SECOND):
                return
            try:
                overview, status = fetch(), Text()
            except CommandError as error:
                status = Text(printable(str(error)), "red")


def _lag(member: dict[str, Any], members: list[dict[str, Any]]) -> str:
    """Count the committed entries that a member has yet to receive or apply, as the page does."""
    raft = member.get("raft", {"commit_index": 0, "applied_index": 0})
    if "lags" in member["troubles"]:
        newest = max(one["raft"]["commit_index"] for one in members if not one["problem"])
        return str(max(1, newest - raft["applied_index"]))
    unapplied = max(0, raft["commit_index"] - raft["applied_index"])
    return "-" if member["lag"] is None else str(member["lag"] + unapplied)


def _cells(member: dict[str, Any], lag: str) -> tuple[str | Text, ...]:
    role = Text(member["role"], "bold" if member["role"] == "leader" else "")
    identity = member["name"], member["id"], role
    if member["problem"]:
        return *identity, "-", "-", lag, "-", "-", Text(member["problem"], "red")
    raft, troubles = member["raft"], member["troubles"]
    return (
        *identity,
        str(raft["term"]),
        str(raft["revision"]),
        lag,
        str(max(0, raft["commit_index"] - raft["applied_index"])),
        str(member["writes_per_second"]),
        Text(", ".join(troubles) or "healthy", STYLES[member["severity"]]),
    )
