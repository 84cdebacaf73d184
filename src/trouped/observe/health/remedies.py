"""Withholds or qualifies the remedies that cannot work in the cluster's present state.

A rule whose remedy has an alternative that needs no quorum chooses by itself, with `can_commit`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from trouped.observe.health.findings import Finding, Kind
from trouped.observe.health.members import Cluster, listed

_QUOTA: Final = Kind.QUOTA_EXCEEDED, Kind.QUOTA_NEAR
_NEED_COMMITS: Final = *_QUOTA, Kind.CORRUPT, Kind.LEARNER
_NEED_RESTARTS: Final = *_QUOTA, Kind.FLAGS_DIFFER, Kind.RELEASES_DIFFER
QUORUM_FIRST: Final = "The remedy needs a quorum. Restore that, and run `troupectl doctor` again."


def feasible(cluster: Cluster, finding: Finding) -> Finding:
    """Return the finding with a remedy that can be followed now."""
    needs_replacement = finding.kind is Kind.DATA_DIFFERS and finding.member
    if not cluster.can_commit:
        needs_commits = finding.kind in _NEED_COMMITS or needs_replacement
        return replace(finding, remedy=QUORUM_FIRST) if needs_commits else finding
    down = [one.name for one in cluster.voters if not cluster.is_alive(one)]
    is_at_risk = down and len(cluster.voters) - len(down) == cluster.quorum
    if is_at_risk and finding.kind in _NEED_RESTARTS:
        warning = f"Restart no other member while {listed(down)} cannot vote: it costs the quorum."
        return replace(finding, remedy=f"{finding.remedy} {warning}")
    return finding
