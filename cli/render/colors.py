"""An actor's state, in its colour."""

from __future__ import annotations

from typing import Final

from rich.text import Text

COLOURS: Final = {"": "", "running": "green"} | dict.fromkeys(
    ("starting", "backoff", "stopping", "frozen"), "yellow"
)


def coloured(state: str) -> Text:
    """Return a state's name; what is wrong is red."""
    return Text(state, style=COLOURS.get(state, "red"))
