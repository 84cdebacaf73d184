"""Rules about members whose data differs, from the state hashes that their transports compare."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Cluster, Member


def check_cluster(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each outvoted member, and for each other pair that differs."""
    others = []
    for member in cluster.members:
        if index := cluster.outvoted_at(member):
            yield _outvoted(member, index)
        else:
            others.append(member)
    for one, other in combinations(others, 2):
        if one.comparison_with(other).get("differs") or other.comparison_with(one).get("differs"):
            yield _disputed(one, other)


def _outvoted(member: Member, index: int) -> Finding:
    return Finding(
        Kind.DATA_DIFFERS,
        Severity.CRITICAL,
        member.name,
        brief="data differs",
        effect=f"Clients of {member.name} must use another member",
        cause=f"{member.name}'s data differs from the majority's at Raft index {index}",
        remedy=f"Replace {member.name}. Keep its data directory, to find out what went wrong.",
        disables=True,
        stops_raft=True,
    )


def _disputed(one: Member, other: Member) -> Finding:
    return Finding(
        Kind.DATA_DIFFERS,
        Severity.CRITICAL,
        "",
        brief="data differs",
        effect="Requests for keys fail",
        cause=f"{one.name} and {other.name} hold different data, and no majority can decide",
        remedy=(
            "Start the other members. If that does not settle it, compare the backups of the two, "
            "and remove the wrong one. Then run `etcdctl alarm disarm`."
        ),
    )
