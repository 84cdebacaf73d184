"""Renders `troupectl top`, a table of each actor's load, either once or redrawn every second."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from trouped.base.redaction import map_strings, printable
from trouped.cli.render.colors import coloured
from trouped.cli.render.console import console
from trouped.cli.render.findings import header
from trouped.cli.render.keyboard import quits
from trouped.cli.render.peers import below
from trouped.cli.render.screen import fitted
from trouped.cli.render.table import Column, table
from trouped.observe import top
from trouped.observe.cluster.members import can_diagnose, local_members
from trouped.observe.cluster.overview import overview
from trouped.observe.member_view import SHM_FILE, MemberView
from trouped.observe.peers import PeerRates, samples
from trouped.observe.units import duration, seconds

SECOND: Final = 1.0

# Columns with higher ranks are omitted first. Ranks below 5 fit into 80 characters; 120 characters
# also fit the wait and work times.
COLUMNS: Final = (
    Column("actor", min_width=11),
    Column("state", min_width=7),
    Column("pid", right=True, rank=4, min_width=5),
    Column("inc", right=True, rank=13),
    Column("restarts", right=True, rank=3),
    Column("mailbox", right=True),
    Column("oldest", right=True, rank=8, min_width=7),
    Column("in/s", right=True, min_width=5),
    Column("out/s", right=True, rank=9, min_width=5),
    Column("batch", right=True, rank=10),
    Column("wait p50", right=True, rank=11),
    Column("wait p99", right=True, rank=5),
    Column("work p50", right=True, rank=11),
    Column("work p99", right=True, rank=5),
    Column("flush p99", right=True, rank=7),
    Column("busy %", right=True, rank=6),
    Column("cpu %", right=True),
    Column("PSS MiB", right=True, rank=2),
    Column("dropped", right=True, rank=12),
    Column("lost", right=True, rank=12),
    Column("expired", right=True, rank=13),
    Column("doing", rank=1, min_width=12),
)


def render(
    rows: list[dict[str, Any]],
    width: int,
    title: str = "",
    links: Sequence[dict[str, Any]] = (),
    report: dict[str, Any] | None = None,
) -> RenderableType:
    """Render the verdict in `report`, a table of the actors, and one of the links to peers.

    Columns that do not fit into `width` are omitted.
    """
    actors = table(COLUMNS, [cells(row) for row in rows], width, "" if report else title)
    heading = [Text(title, "bold")] if title else []
    return below(Group(*heading, header(report), actors) if report else actors, links, width)


def diagnoser(view: MemberView) -> Callable[[], dict[str, Any] | None]:
    """Return a function that diagnoses a local member's cluster, or returns None if it cannot."""
    if not can_diagnose(view):
        return lambda: None
    return partial(overview, local_members(view))


def show_live(view: MemberView) -> None:
    """Redraw `troupectl top` every second, until the member exits or the user quits.

    The user quits with q or Ctrl-C.
    """
    output = console()
    live = Live(console=output, auto_refresh=False, vertical_overflow="crop")
    links, diagnose = PeerRates(view), diagnoser(view)
    before, began, pause = top.samples(view), time.monotonic(), top.INTERVAL_SECONDS
    with quits() as wait_for_quit, live:
        while (view.run_dir / SHM_FILE).exists() and not wait_for_quit(pause):
            now, at = top.samples(view, memory=True), time.monotonic()
            rows = [top.row(now[name], before[name], at - began) for name in now]
            rows, peers, report = map_strings(printable, (rows, links.rows(), diagnose()))
            tables = render(rows, output.width, links=peers, report=report)
            live.update(fitted(Group(_head(view), tables), output), refresh=True)
            before, began, pause = now, at, SECOND


def leadership(leader: str, term: int, revision: int) -> str:
    """Describe a cluster's state, given the name of its leader or ""."""
    return f"{f'leader {leader}' if leader else 'no leader'}, term {term}, revision {revision}"


def member_title(view: MemberView) -> str:
    """Return a member's name, with the leader, term and revision as that member knows them."""
    name: str = view.info["name"]
    # The term is 0 while the member starts, and if it runs trouped 0.1 or 0.2.
    if "raft-node" not in view.shm.names or not view.raft("term"):
        return name
    leader = f"{view.raft('leader'):x}" if view.raft("leader") else ""
    names = {peer.id: peer.name for peer in samples(view).values()}
    names[f"{view.raft('member'):x}"] = name
    status = leadership(names.get(leader) or leader, view.raft("term"), view.applier("revision"))
    return f"{name}: {status}"


def _head(view: MemberView) -> Text:
    head = Text.assemble((printable(member_title(view)), "bold"), time.strftime("  %H:%M:%S  "))
    head.append("q: quit", "dim")
    return head


def cells(row: dict[str, Any]) -> tuple[str | Text, ...]:
    """Format one actor's statistics as table cells, in the order of COLUMNS."""
    return (
        row["name"],
        coloured(row["state"]),
        str(row["pid"] or "-"),
        str(row["incarnation"]),
        str(row["restarts"]),
        str(row["mailbox_depth"]),
        seconds(row["oldest_seconds"]) if row["oldest_seconds"] else "-",
        f"{row['handled_per_second']:.0f}",
        f"{row['sent_per_second']:.0f}",
        f"{row['batch_mean']:.1f}" if row["batch_mean"] else "-",
        duration(row["wait_p50_ns"]) or "-",
        duration(row["wait_p99_ns"]) or "-",
        duration(row["work_p50_ns"]) or "-",
        duration(row["work_p99_ns"]) or "-",
        duration(row["flush_p99_ns"]) or "-",
        f"{row['busy'] * 100:.0f}",
        f"{row['cpu'] * 100:.0f}",
        f"{row['pss_bytes'] / 2**20:.1f}" if row["pss_bytes"] >= 0 else "-",
        str(row["dropped"]),
        str(row["lost"]),
        str(row["expired"]),
        f"{row['doing']} {seconds(row['doing_seconds'])}" if row["doing"] else "",
    )
