"""Formats the fault matrix as Markdown: the measured table, and a summary of declared effects."""

from __future__ import annotations

from typing import Final

from trouped.scenario.matrix.cell import INJECTIONS, Cell
from trouped.scenario.matrix.declared import (
    ACTORS,
    AFFECTED,
    ALL,
    BOUNDS,
    DELAYS,
    EITHER,
    ELECTING,
    FAULTS,
    FSYNC_SLOW,
    SINGLE,
    SMALL_FILES,
    Effect,
    declared,
    subjects,
)

NAMED: Final = (Effect.NONE, Effect.REFUSED, Effect.ERRORS, Effect.ENDED)
"""Effects that are shown by name instead of as a latency."""


def words(actor: str, fault: str) -> str:
    """Return a fault's label in the table."""
    said = INJECTIONS[fault].words or fault
    return f"{said} (small files)" if (actor, fault) in SMALL_FILES else said


def head(role: str) -> str:
    """Return the first two lines of the measured table."""
    columns = "actor", "fault", *subjects(role), "elections", "data"
    return f"| {' | '.join(columns)} |\n|{'---|' * len(columns)}"


def row(cell: Cell) -> str:
    """Return a measured row. Where the declared effect reads differently, it is in parentheses."""
    shown = " | ".join(_shown(cell, subject) for subject in cell.added)
    ended = "" if cell.exit_code is None else f", exit code {cell.exit_code}"
    elections = str(cell.elections or "")
    if cell.has_wrong_elections:
        elections = f"**{cell.elections}**"
    data = f"**{cell.data}**" if cell.data else "exact"
    fault = words(cell.actor, cell.fault) + ended
    return f"| {cell.actor} | {fault} | {shown} | {elections} | {data} |"


def _shown(cell: Cell, subject: str) -> str:
    effect, wanted = cell.effect(subject), declared(cell.actor, cell.fault, subject, cell.role)
    text = effect.value if effect in NAMED else f"{cell.added[subject]:.2f} s"
    said = " or ".join(one.value for one in Effect if one in wanted)
    if cell.role != SINGLE:
        said = max(wanted, key=BOUNDS.index).value
    if effect not in wanted:
        return f"**{text}** ({said})"
    return text if text == said else f"{text} ({said})"


def summary() -> str:
    """Return a single member's effects as a Markdown table, merging identical rows.

    Faults and actors that have no effect on clients are omitted.
    """
    cells = {
        fault: [_promised(actor, fault) for actor in ACTORS] for fault in (*FAULTS, FSYNC_SLOW)
    }
    rows: dict[tuple[str, ...], list[str]] = {}
    for fault, row in cells.items():
        if any(row):
            rows.setdefault(tuple(row), []).append(INJECTIONS[fault].words or fault)
    columns = [column for column in range(len(ACTORS)) if any(row[column] for row in rows)]
    lines = [
        f"| | {' | '.join(ACTORS[column] for column in columns)} |",
        f"|{'---|' * (len(columns) + 1)}",
    ]
    for same, faults in rows.items():
        lines.append(f"| {'; '.join(faults)} | {' | '.join(same[column] for column in columns)} |")
    return "\n".join(lines) + "\n"


def _promised(actor: str, fault: str) -> str:
    """Describe a fault's declared effects, like "≤ 5 s: put, keep-alive"."""
    noticed: dict[Effect, list[str]] = {}
    for subject in ALL:
        if (actor, fault, subject) in EITHER:  # an error only for calls in flight
            noticed[Effect.ERRORS] = ["calls in flight"]
            continue
        (effect,) = declared(actor, fault, subject)
        if effect is not Effect.NONE:
            noticed.setdefault(effect, []).append(subject)
    return "; ".join(
        f"{effect.value}: {'all' if len(subjects) == len(ALL) else ', '.join(subjects)}"
        for effect, subjects in noticed.items()
    )


def cluster_summary() -> str:
    """Return the declared effects in a cluster as Markdown."""
    lines = ["| | In a follower | In the leader | Can cause an election |", f"|{'---|' * 4}"]
    for actor, affected in AFFECTED.items():
        cells = affected["follower"], affected["leader"], ELECTING.get(actor, ())
        lines.append(f"| {actor} | {' | '.join(map(', '.join, cells))} |")
    lines += ["", *(f"- {one.value}: {', '.join(faults)}" for one, faults in DELAYS.items())]
    return "\n".join(lines) + "\n"
