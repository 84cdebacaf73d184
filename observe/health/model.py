"""Runs all rules of the health model, and summarises their findings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from trouped.observe.health import (
    clients,
    configuration,
    consensus,
    divergence,
    network,
    processes,
    storage,
)
from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Cluster, Member
from trouped.observe.units import counted

OK: Final = "ok"


def diagnose(cluster: Cluster) -> list[Finding]:
    """Return what is wrong with a cluster, the most important finding first."""
    found = [finding for member in cluster.answering for finding in diagnose_member(member)]
    for rules in (divergence, storage, network, clients, configuration):
        found += rules.check_cluster(cluster)
    found += list(consensus.check_cluster(cluster, found))
    return _ranked(found)


def _ranked(findings: list[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda finding: finding.rank)


def diagnose_member(member: Member) -> Iterator[Finding]:
    """Yield the findings that a member's own figures prove."""
    for rules in (processes, storage, clients, configuration):
        yield from rules.check(member)
    sources = {"supervisor": "disk", "gateways": "alarms"}
    silent = [source for source, part in sources.items() if part not in member.vitals]
    if silent and "vitals" in member.figures and not (member.is_starting or member.is_stopping):
        yield Finding(
            Kind.FIGURES_MISSING,
            Severity.INFO,
            member.name,
            brief="figures incomplete",
            effect=f"{member.name}'s condition is partly unknown",
            cause=f"{member.name}'s {' and '.join(silent)} did not answer in time",
            remedy="Try again. If this persists, the machine is probably short of CPU.",
        )


def judged(
    overview: dict[str, Any],
    more: Sequence[Finding] = (),
    checked: Sequence[str] = (),
    unchecked: Sequence[str] = (),
) -> dict[str, Any]:
    """Add the findings, the verdict and each member's condition to an overview of a cluster.

    `more` are findings from elsewhere, such as an endpoint that does not answer. `checked` and
    `unchecked` say what the caller has established itself, and what it could not.
    """
    cluster = Cluster(overview["members"])
    members = cluster.members
    findings = _ranked([*(diagnose(cluster) if members else ()), *more])
    disabled = {finding.member for finding in findings if finding.disables}
    return overview | {
        "verdict": _verdict(findings, len(members)),
        "serving": sum(member.name not in disabled for member in members),
        "findings": [finding.to_json() for finding in findings],
        "checked": list(checked),
        "unchecked": list(unchecked),
        "members": [member.figures | _condition(member.name, findings) for member in members],
    }


def _verdict(findings: list[Finding], members: int) -> dict[str, str]:
    if not findings:
        return {"severity": OK, "text": f"Healthy: {counted(members, 'member')}, no findings"}
    first = findings[0]
    return {"severity": first.severity.value, "text": f"{first.effect}: {first.cause}"}


def _condition(name: str, findings: list[Finding]) -> dict[str, Any]:
    """Return a member's severity and troubles. It shares those that stop the whole cluster."""
    shared = (Kind.NO_QUORUM, Kind.NO_LEADER, Kind.QUOTA_EXCEEDED, Kind.CORRUPT)
    own = [finding for finding in findings if finding.member == name]
    own += [
        finding
        for finding in findings
        if finding.kind in shared and (finding.kind is not Kind.NO_LEADER or not finding.member)
    ]
    return {
        "severity": _ranked(own)[0].severity.value if own else OK,
        "troubles": list(dict.fromkeys(finding.brief for finding in own)),
    }
