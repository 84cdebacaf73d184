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
_NEED_AN_OUTAGE: Final = Kind.ACTOR_STUCK, Kind.MEMBER_STARTING, Kind.ENDPOINT_FAILS
_FAILURES: Final = Kind.REQUESTS_FAILING, Kind.PROBE_FAILS, Kind.ENDPOINT_FAILS
_ABSENCES: Final = _between(Kind.MEMBER_UNREACHABLE, Kind.MEMBER_STARTING)
_DELAYS: Final = _between(Kind.DISK_SLOW, Kind.LINK_SLOW)
_SYMPTOMS: Final = _between(Kind.ACTOR_BACKLOG, Kind.REQUESTS_SLOW) | {Kind.LEADER_CHANGES}
_UNNOTICED: Final = {
    Kind.JOINER_WAITING,
    *_between(Kind.DISK_FILLING, Kind.WATCHERS_SLOW),
    *_between(Kind.ENDPOINT_FAILS, Kind.LEADER_CHANGES),
}
"""As warnings, these do not affect requests, and so explain nothing."""


def folded(cluster: Cluster, findings: list[Finding]) -> list[Finding]:
    """Return the findings that no other explains, the most important first."""
    leader = next((member.name for member in cluster.members if member.is_leader), "")
    # A leader's trouble reaches the clients of all members, so it is the first suspect.
    ordered = sorted(findings, key=lambda one: (_ORDER.index(one.kind), one.member != leader))
    roots: list[Finding] = []
    for finding in ordered:
        causes = [root for root in roots if _explains(leader, root, finding)]
        if cause := max(causes, key=lambda root: root.member == finding.member, default=None):
            roots[roots.index(cause)] = _with_symptom(cause, finding)
        else:
            roots.append(finding)
    return sorted(roots, key=lambda finding: finding.rank)


def _explains(leader: str, cause: Finding, other: Finding) -> bool:
    is_unnoticed = cause.kind in _UNNOTICED and cause.severity is Severity.WARNING
    if is_unnoticed or cause.severity is Severity.INFO:
        return False
    is_there = bool(cause.member) and cause.member in (other.member, other.peer)
    if cause.kind is Kind.CONNECTIONS_REJECTED:
        return is_there and other.kind in _FAILURES
    if other.kind in _SYMPTOMS and other.severity is not Severity.INFO:
        is_shared = cause.kind in (*SHARED, Kind.CPU_SHORTAGE) or cause.member in ("", leader)
        is_widespread = other.kind is Kind.REQUESTS_SLOW or other.member in ("", cause.peer)
        return is_there or is_shared or is_widespread or cause.stops_raft
    if other.kind in _NEED_AN_OUTAGE or (other.kind is cause.kind and other.disables):
        return is_there and cause.disables
    return is_there and other.kind in (*_DELAYS, Kind.CPU_SHORTAGE, Kind.FIGURES_MISSING)


def _with_symptom(cause: Finding, symptom: Finding) -> Finding:
    """Add a symptom. It raises the severity, unless clients can simply use another member."""
    is_expected = cause.kind in _ABSENCES and symptom.member == cause.member
    worse = symptom if symptom.rank[0] < cause.rank[0] and not is_expected else cause
    symptoms = dict.fromkeys((*cause.symptoms, symptom.cause, *symptom.symptoms))
    return replaced(cause, severity=worse.severity, effect=worse.effect, symptoms=tuple(symptoms))
