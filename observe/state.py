"""`troupectl state ACTOR`: an actor's own summary of its state, from its control socket."""

from __future__ import annotations

from typing import Any

from trouped.observe.member_view import MemberView
from trouped.observe.peek import ask_actor


def state(view: MemberView, name: str) -> dict[str, Any]:
    """Return the state that an actor reports. `answers` is False if it does not respond."""
    stats = ask_actor(view, name, "stats")
    return {"actor": name, "answers": stats is not None, "state": stats or {}}
