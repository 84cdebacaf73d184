"""`troupectl state ACTOR`: an actor's own summary of its state, from its control socket."""

from __future__ import annotations

from typing import Any

from trouped.observe import peers
from trouped.observe.member_view import MemberView
from trouped.observe.peek import ask_actor


def state(view: MemberView, name: str) -> dict[str, Any]:
    """Return the state that an actor reports. `answers` is False if it does not respond."""
    stats = ask_actor(view, name, "stats")
    return {"actor": name, "answers": stats is not None, "state": stats or {}}


def changes(view: MemberView, before: Any, after: Any) -> dict[str, list[Any]]:
    """Return [old, new] for each value that differs between two states, by its dotted name."""
    old, new, names = dict(leaves(before)), dict(leaves(after)), peers.names(view)
    return {
        ".".join(names.get(part, part) for part in name.split(".")): [old.get(name), new.get(name)]
        for name in old | new
        if old.get(name) != new.get(name)
    }


def leaves(value: Any, prefix: str = "") -> list[tuple[str, Any]]:
    """Flatten nested maps and lists into (dotted name, value). A list's item may have a name."""
    if isinstance(value, dict):
        pairs = [(str(key), one) for key, one in value.items()]
    elif isinstance(value, list):
        pairs = [(_named(one) or str(position), one) for position, one in enumerate(value)]
    else:
        return [(prefix, value)]
    return [
        leaf for key, one in pairs for leaf in leaves(one, f"{prefix}.{key}" if prefix else key)
    ]


def _named(value: Any) -> str:
    return str(value.get("name") or value.get("id") or "") if isinstance(value, dict) else ""
