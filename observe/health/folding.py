"""Makes one finding of one fault: its consequences become its symptoms."""

from __future__ import annotations

from typing import Final

from trouped.base.records import replaced
from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Cluster

_ORDER: Final = list(Kind)


def _between(first: Kind, last: Kind) -> set[Kind]:
    return set(_ORDER[_ORDER.index(first) : _ORDER.index(last) + 1])


SHARED: Final = {Kind.NO_QUORUM, Kind.QUOTA_EXCEEDED, Kind.CORRUPT}
"""These stop the clients of all members."""
_OUTAGES: Final = _between(Kind.DISK_FULL, Kind.ACTOR_STUCK) - SHARED
_ABSENCES: Final = _between(Kind.MEMBER_UNREACHABLE, Kind.MEMBER_STARTING)
_DELAYS: Final = _between(Kind.DISK_SLOW, Kind.LINK_SLOW) | {Kind.CPU_SHORTAGE}
_SYMPTOMS: Final = _between(Kind.ACTOR_BACKLOG, Kind.REQUESTS_SLOW) | {Kind.LEADER_CHANGES}
_UNNOTICED: Final = _between(Kind.MEMORY_LOW, Kind.WATCHERS_SLOW) | {Kind.JOINER_WAITING}
"""As warnings, these do not affect requests, and so explain nothing."""


def folded(cluster: Cluster, findings: list[Finding]) -> list[Finding]:
    """Return the findings that no other explains, the most important first."""
    roots: list[Finding] = []
    for finding in sorted(findings, key=lambda one: one.rank[::-1]):
        causes = [root for root in roots if _explains(cluster, root, finding)]
        if cause := max(causes, key=lambda root: root.member == finding.member, default=None):
            roots[roots.index(cause)] = _with_symptom(cause, finding)
        else:
            roots.append(finding)
    return sorted(roots, key=lambda finding: finding.rank)


def _explains(cluster: Cluster, cause: Finding, other: Finding) -> bool:
    is_unnoticed = cause.kind in _UNNOTICED or cause.rank[1] > _ORDER.index(Kind.REQUESTS_SLOW)
    if cause.severity is Severity.INFO or (is_unnoticed and cause.severity is Severity.WARNING):
        return False
    is_there = bool(cause.member) and cause.member in (other.member, other.peer)
    if other.kind in _SYMPTOMS:
        leaders = [member.name for member in cluster.members if member.is_leader]
        is_shared = cause.kind in (*SHARED, Kind.CPU_SHORTAGE) or cause.member in ("", *leaders)
        return is_there or is_shared or other.member in ("", cause.peer) or cause.stops_raft
    if other.kind in (Kind.ACTOR_RESTARTED, Kind.ACTOR_STUCK, Kind.MEMBER_ISOLATED, cause.kind):
        return is_there and cause.kind in _OUTAGES | _DELAYS | {Kind.ACTOR_RESTARTED}
    if other.kind in (Kind.ENDPOINT_FAILS, Kind.MEMBER_STARTING):
        return is_there and cause.disables
    return is_there and other.kind in _DELAYS | {Kind.FIGURES_MISSING}


def _with_symptom(cause: Finding, symptom: Finding) -> Finding:
    """Add a symptom. It raises the severity, unless clients can simply use another member."""
    is_expected = cause.kind in _ABSENCES and symptom.member == cause.member
    worse = symptom if symptom.rank[0] < cause.rank[0] and not is_expected else cause
    symptoms = dict.fromkeys((*cause.symptoms, symptom.cause, *symptom.symptoms))
    return replaced(cause, severity=worse.severity, effect=worse.effect, symptoms=tuple(symptoms))
