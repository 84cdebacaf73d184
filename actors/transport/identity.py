"""Describes the cluster to which a member belongs, so that the health model can compare members."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from trouped.transport.peers.manager import PeerMember, Peers

if TYPE_CHECKING:
    from trouped.observe.health.schema import Identity


def identity(
    before: Identity | None,
    peers: Peers,
    members: Iterable[PeerMember],
    removed: Iterable[int],
    index: int,
    *,
    process: str,
) -> Identity:
    """Return the identity of a member that has read its member list at a Raft index.

    With its removed members, a list never returns to an earlier value. One that is the same at two
    indexes was therefore the same in between, which makes busy members comparable.
    """
    listed = sorted(f"{one.id:x}{' (learner)' if one.is_learner else ''}" for one in members)
    listed += sorted(f"{one:x} (removed)" for one in removed)
    return {
        "cluster_id": f"{peers.settings.cluster_id:x}",
        "origin": peers.origins.own.encode().hex(),
        "process": process,
        "members": listed,
        "members_from": before["members_from"] if before and before["members"] == listed else index,
        "members_until": index,
    }
