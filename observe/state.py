"""`troupectl state ACTOR`: the actor's own summary of its inner state, from its control mailbox."""

from __future__ import annotations

from typing import Any

from trouped.observe.member_view import MemberView
from trouped.observe.peek import ask_actor


def state(view: MemberView, name: str) -> dict[str, Any]:
    """Return what the actor says of itself; `answers` False if it does not answer."""
    stats = ask_actor(view, name, "stats")
    return {"actor": name, "answers": stats is not None, "state": stats or {}}
