"""Where drawings go: a terminal, or a pipe, which is as wide as COLUMNS says."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any, Final

from rich.console import Console, RenderableType

from trouped.base.redaction import map_strings, printable

PIPE_WIDTH: Final = 120
"""Of a table in a pipe, if COLUMNS does not tell."""
WIDTH_MIN: Final = 40
ENDLESS: Final = 1 << 20


def console() -> Console:
    """Return what is drawn on: as wide as the terminal, or as COLUMNS says."""
    made = Console(highlight=False, emoji=False)
    if made.width >= WIDTH_MIN:
        return made
    return Console(highlight=False, emoji=False, width=WIDTH_MIN)


def show(draw: Callable[..., RenderableType], found: Any, **more: Any) -> None:
    """Draw what was found. `draw` is called with it, the width of the paper, and `more`.

    Control characters are escaped first, because rich passes them on to the terminal. In a pipe
    nothing is cut or wrapped, unless COLUMNS wants it.
    """
    found, more = map_strings(printable, (found, more))
    paper = console()
    if paper.is_terminal:
        paper.print(draw(found, paper.width, **more))
        return
    width = paper.width
    if not os.environ.get("COLUMNS", "").isdigit():
        width, paper = PIPE_WIDTH, Console(highlight=False, emoji=False, width=ENDLESS)
    with paper.capture() as drawn:
        paper.print(draw(found, width, **more))
    sys.stdout.write("".join(f"{line.rstrip()}\n" for line in drawn.get().splitlines()))
