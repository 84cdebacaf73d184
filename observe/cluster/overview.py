"""Merges the members' answers into the views of the whole cluster that the page and `top` show."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from trouped.observe.cluster.members import MemberAnswer, Members


def overview(members: Members) -> dict[str, Any]:
    """Return the cluster's leader, term and revision, and every member's figures."""
    return {"local": members.local_id} | merge(members.ask("figures", {}))


def merge(answers: Sequence[MemberAnswer]) -> dict[str, Any]:
    """Combine the members' figures. A member without figures has a `problem` instead.

    A leader that is cut off may not know yet that it was replaced, so only members in the highest
    term count. Their leader is ignored if it reports itself that it does not lead.
    """
    raft = {one.id: one.found["raft"] for one in answers if one.found}
    term = max((status["term"] for status in raft.values()), default=0)
    named = (
        status["leader"]
        for status in raft.values()
        if status["term"] == term and status["role"] in ("leader", "follower") and status["leader"]
    )
    leader = next((one for one in named if one not in raft or raft[one]["role"] == "leader"), "")
    lags = raft[leader]["lag"] | {leader: 0} if leader in raft else {}

    def role(member: str) -> str:
        if member == leader:
            return "leader"
        own: str = raft[member]["role"] if member in raft else "unknown"
        return "deposed leader" if own == "leader" else own

    return {
        "leader": leader,
        "term": term,
        "revision": max((status["revision"] for status in raft.values()), default=0),
        "members": [
            _identity(one) | {"role": role(one.id), "lag": lags.get(one.id)} | (one.found or {})
            for one in answers
        ],
    }


def history(members: Members, seconds: float) -> list[dict[str, Any]]:
    """Return each member's samples and marks of the last `seconds` (supervisor/load_history.py)."""
    answers = members.ask("history", {"seconds": seconds})
    return [_identity(one) | (one.found or {}) for one in answers]


def _identity(answer: MemberAnswer) -> dict[str, Any]:
    return {"id": answer.id, "name": answer.name, "problem": answer.problem}
