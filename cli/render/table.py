"""Tables without frames, whose heads are always whole: columns that find no room are left out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len
from rich.table import Table
from rich.text import Text

from trouped.base.records import frozen

TIGHT: Final = 100
"""Below this width one space parts the columns, from here on two do."""


@frozen
class Column:
    """One column. Of those with a `rank` the highest go first when there is no room for all.

    It is at least `room` characters wide, so that a table that is drawn again does not jump. Only
    texts of a column that `wraps` are broken when there is still no room, others are cut.
    """

    head: str
    right: bool = False
    rank: int = 0
    room: int = 0
    wraps: bool = False


def table(
    columns: Sequence[Column], rows: Sequence[Sequence[str | Text]], width: int, title: str = ""
) -> Table:
    """Return the rows with as many of the columns as fit into `width`."""
    gap = 1 if width < TIGHT else 2
    shown = fitting(columns, rows, width, gap)
    made = Table(
        title=Text(title, style="bold") if title else None,
        title_justify="left",
        box=None,
        pad_edge=False,
        padding=(0, gap, 0, 0),
        show_header=any(columns[place].head for place in shown),
    )
    for place in shown:
        column = columns[place]
        made.add_column(
            Text(column.head, style="bold"),
            justify="right" if column.right else "left",
            min_width=max(column.room, cell_len(column.head)),
            no_wrap=not column.wraps,
            overflow="fold" if column.wraps else "ellipsis",
        )
    for row in rows:
        made.add_row(*(_text(row[place]) for place in shown))
    return made


def fitting(
    columns: Sequence[Column], rows: Sequence[Sequence[str | Text]], width: int, gap: int
) -> list[int]:
    """Return the places of the columns that there is room for."""
    needs = [_need(column, [row[place] for row in rows]) for place, column in enumerate(columns)]
    shown = list(range(len(columns)))
    while sum(needs[place] + gap for place in shown) - gap > width:
        last = max(shown, key=lambda place: columns[place].rank)
        if not columns[last].rank:
            break
        shown.remove(last)
    return shown


def _need(column: Column, cells: Sequence[str | Text]) -> int:
    return max([column.room, cell_len(column.head), *(_text(cell).cell_len for cell in cells)])


def _text(cell: str | Text) -> Text:
    """Return a cell; what stands in it is no markup."""
    return cell if isinstance(cell, Text) else Text(cell)
