"""Says whether pausing an actor will cost its cluster an election."""

from __future__ import annotations

from trouped.observe import peers
from trouped.observe.member_view import MemberView


def election_notice(view: MemberView, actor: str) -> str:
    """Return a warning for the user who pauses an actor, or "" if the leader will stay."""
    links = list(peers.samples(view).values())
    active = [link for link in links if link.state == "active"]
    if not active or not view.raft("leader"):
        return ""
    name, leads = view.info["name"], view.raft("leader") == view.raft("member")
    carries_raft = actor == "raft-node" or (
        actor == "transport" and not any(link.direct for link in active)
    )
    pause = f"a pause of its {actor} that outlasts the election timeout"
    if carries_raft and leads:
        return f"{name} is the leader, so {pause} will cause an election."
    if carries_raft and 2 * len(active) <= len(links) + 1:
        return f"The leader needs {name} for a majority, so {pause} will cause an election."
    if actor == "applier" and leads:
        return (
            f"{name} is the leader, so a write that waits for its applier for 1.5 election "
            "timeouts will cause an election."
        )
    return ""
