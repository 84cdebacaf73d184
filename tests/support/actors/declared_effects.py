"""The fault matrix's declared effects: as the manual's tables, and as a test's verdict."""

from trouped.scenario.matrix.cell import INJECTIONS, Cell
from trouped.scenario.matrix.declared import (
    ACTORS,
    AFFECTED,
    ALL,
    DELAYS,
    EITHER,
    ELECTING,
    FAULTS,
    FSYNC_SLOW,
    Effect,
    declared,
    exit_code_declared,
)


def is_wrong_at_any_speed(cell: Cell) -> bool:
    """Whether the run shows a failure that no slow machine explains."""
    undeclared_errors = {
        error
        for subject in cell.added
        if cell.effect(subject) not in declared(cell.actor, cell.fault, subject, cell.role)
        for error in cell.errors[subject]
    }
    return bool(
        cell.data
        or cell.exit_code != exit_code_declared(cell.actor, cell.fault)
        or cell.has_wrong_elections
        or undeclared_errors
    )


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
