"""Formats the fault matrix as Markdown: the measured table, and a summary of declared effects."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.support.actor_faults.declared import (
    ACTORS,
    ALL,
    EITHER,
    FAULTS,
    FSYNC_SLOW,
    SMALL_FILES,
    Effect,
    declared,
    elections_declared,
)
from tests.support.actor_faults.matrix_cell import INJECTIONS, Cell

COLUMNS: Final = len(ALL) + 4
NAMED: Final = (Effect.NONE, Effect.REFUSED, Effect.ERRORS, Effect.ENDED)
"""Effects that are shown by name instead of as a latency."""


def words(actor: str, fault: str) -> str:
    """Return a fault's label in the table."""
    said = INJECTIONS[fault].words or fault
    return f"{said} (small files)" if (actor, fault) in SMALL_FILES else said


def table(found: Sequence[Cell]) -> str:
    """Return the rows as Markdown."""
    lines = [
        f"| actor | fault | {' | '.join(ALL)} | elections | data |",
        f"|{'---|' * COLUMNS}",
        *map(_row, found),
    ]
    return "\n".join(lines) + "\n"


def _row(cell: Cell) -> str:
    shown = " | ".join(_shown(cell, subject) for subject in ALL)
    ended = "" if cell.exit_code is None else f", exit code {cell.exit_code}"
    elections = str(cell.elections or "")
    if cell.elections != elections_declared(cell.actor, cell.fault):
        elections = f"**{cell.elections}**"
    data = f"**{cell.data}**" if cell.data else "exact"
    fault = words(cell.actor, cell.fault) + ended
    return f"| {cell.actor} | {fault} | {shown} | {elections} | {data} |"


def _shown(cell: Cell, subject: str) -> str:
    effect, wanted = cell.effect(subject), declared(cell.actor, cell.fault, subject)
    text = effect.value if effect in NAMED else f"{cell.added[subject]:.2f} s"
    said = " or ".join(one.value for one in Effect if one in wanted)
    if effect not in wanted:
        return f"**{text}** ({said})"
    return text if text == said else f"{text} ({said})"


def summary() -> str:
    """Return the declared effects as a Markdown table, merging identical rows.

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
    for row, faults in rows.items():
        lines.append(f"| {'; '.join(faults)} | {' | '.join(row[column] for column in columns)} |")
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
