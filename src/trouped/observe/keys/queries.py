"""A member's answers about a key. Both name keys or clients, so they need `Detail.KEYS`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.peek import ask_all

ACTOR_SECONDS: Final = 1.0


def stored(view: MemberView, key: str, lease: int, deleted_at: int = 0) -> dict[str, Any]:
    """Return what the member's database says about a key, given in hexadecimal, and a lease."""
    from trouped.storage.db.database import DatabaseError
    from trouped.storage.read.key_facts import read_facts

    directory = Path(view.info["data_dir"], "member", "db")
    try:
        return read_facts(directory, bytes.fromhex(key), lease, deleted_at)
    except DatabaseError as error:
        raise ObserveError(str(error)) from None


def remembered(
    view: MemberView, key: str, revisions: list[int], leases: list[int]
) -> dict[str, Any]:
    """Return what the gateways and the applier remember, by actor; None if one does not answer."""
    actors = [name for name in view.actors() if name.startswith(("gateway-", "applier"))]
    commands = dict.fromkeys(actors, "key")
    answers = ask_all(view, commands, ACTOR_SECONDS, key=key, revisions=revisions, leases=leases)
    return {name: answers.get(name) or None for name in actors}
