"""Renders the output of `troupectl step`."""

from __future__ import annotations

from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from trouped.cli.render.state import value_text
from trouped.observe.peers import label
from trouped.observe.units import counted


def render(found: dict[str, Any], width: int) -> RenderableType:
    """Render each message that was handled, with what the actor sent and how its state changed."""
    lines = [line for step in found["steps"] for line in _step(step)]
    if lines:
        lines.append(Text(f"in the mailbox: {counted(found['waiting'], 'message')}", "dim"))
    else:
        lines.append(Text("no step was taken, because the mailbox is empty"))
    if found.get("notice"):
        lines.append(Text(found["notice"], "yellow"))
    return Group(*lines)


def _step(step: dict[str, Any]) -> list[Text]:
    effects = [f"▶ {label(one, 'receiver')}  {one['summary']}" for one in step["sent"]]
    if step["left_out"]:
        effects.append(f"▶ and {step['left_out']} more")
    for name, (old, new) in step["changes"].items():
        effects.append(f"{name}: {value_text(old)} → {value_text(new)}")
    head = Text(f"◀ {label(step['handled'], 'sender')}  {step['handled']['summary']}", "bold")
    return [head, *(Text(f"  {text}") for text in effects or ["nothing was sent or changed"])]
