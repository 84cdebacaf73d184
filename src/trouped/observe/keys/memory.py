"""Merges what the members remember about a key and leases, and says where that has gaps.

Members report ages, which do not depend on their clocks. Here they become times of the local clock.
"""

from collections.abc import Callable
from typing import Any, Final

from trouped.base.redaction import escaped
from trouped.observe.cluster.members import MemberAnswer
from trouped.observe.units import seconds

Row = dict[str, Any]
LEASE_REQUESTS: Final = "grants and revocations"
ENDS_FORGOTTEN: Final = "members remember only the latest leases that ended since their start"


def problem_of(answer: MemberAnswer) -> str:
    """Say why a member's answer is missing."""
    return f"{escaped(answer.name)} has not answered ({escaped(answer.problem)})"


class Memory:
    """The rows of all members, oldest first, each with its `member` and `actor`."""

    def __init__(self, answers: list[MemberAnswer], now: float) -> None:
        self._now = now
        self.missing = [problem_of(answer) for answer in answers if answer.problem]
        """The members and actors whose rows are missing."""
        self._gateways: list[tuple[str, str, Row]] = []
        self._appliers: list[tuple[str, str, Row]] = []
        for answer in answers:
            member = escaped(answer.name)
            for actor, found in (answer.found or {}).items():
                if found is None:
                    self.missing.append(f"{actor} of {member} has not answered")
                else:
                    reports = self._appliers if actor == "applier" else self._gateways
                    reports.append((member, actor, found))
        gateways = self._gateways
        writes = self._merged(gateways, lambda one: one["writes"]["rows"])
        self.writes = {row["revision"]: row for row in writes}
        self.lease_requests = self._merged(gateways, lambda one: one[LEASE_REQUESTS]["rows"])
        self.renewals = self._merged(gateways, lambda one: one["renewals"]["rows"])
        self.watchers = self._merged(gateways, lambda one: one["watchers"])
        self.watcher_count: int = sum(one["watcher_count"] for _, _, one in gateways)
        self.leaderless = self._merged(gateways, lambda one: one["leaderless"])
        self.stalls = self._merged(gateways, lambda one: one["stalls"])
        self.ends = self._merged(self._appliers, lambda one: one["rows"])
        self.end_at = {end["revision"]: end for end in reversed(self.ends) if end["keys"]}
        """The end that has deleted keys at a revision, as the first member to apply it saw it."""

    def _merged(
        self, reports: list[tuple[str, str, Row]], rows_of: Callable[[Row], list[Row]]
    ) -> list[Row]:
        rows = [
            self._dated(row) | {"member": member, "actor": actor}
            for member, actor, report in reports
            for row in rows_of(report)
        ]
        return sorted(rows, key=lambda row: row.get("at", 0))

    def _dated(self, row: Row) -> Row:
        """Turn each field such as `first_age` into `first_at`, and make texts printable."""
        dated: Row = {}
        for name, value in row.items():
            if name.endswith("age"):
                dated[name[:-3] + "at"] = None if value is None else round(self._now - value, 3)
            else:
                dated[name] = escaped(value) if isinstance(value, str) else value
        return dated

    def has_all_ends(self, revision: int) -> bool:
        """Return whether `ends` would show it if a lease had deleted keys at this revision."""
        reports = (one for _, _, one in self._appliers)
        return any(one["complete_after"] < revision <= one["revision"] for one in reports)

    def write_gaps(self, revision: int, *, may_be_expiry: bool = False) -> list[str]:
        """Say why `writes` lacks a revision: each cause that can apply to it, and no other."""
        gaps = self._silent_gateways()
        for member, _, report in self._gateways:
            writes = report["writes"]
            if revision in writes["uncertain"]:
                gaps.append(f"{member} could not tell whether a request of its own was the write")
            if (started := writes["started_revision"]) is None:
                gaps.append(f"a gateway of {member} is starting")
            elif revision <= started:
                gaps.append(f"a gateway of {member} has started since, at revision {started}")
            elif revision <= (forgotten := writes["forgotten_revision"]):
                gaps.append(
                    f"a gateway of {member} has forgotten writes up to revision {forgotten}"
                )
        if may_be_expiry and not self.has_all_ends(revision):
            gaps.append(f"a lease may have expired, and {ENDS_FORGOTTEN}")
        elsewhere = "it came through a member that has been removed, or from a migration's source"
        return list(dict.fromkeys(gaps)) or [elsewhere]

    def gaps(self, table: str, since: float = 0.0) -> list[str]:
        """Say why the table "renewals" or LEASE_REQUESTS may lack a row from after `since`."""
        gaps = self._silent_gateways()
        if self._gateways:
            member, _, found = min(self._gateways, key=lambda one: one[2][table]["complete_age"])
            age = found[table]["complete_age"]
            if self._now - age > since and found[table]["has_dropped"]:
                gaps.append(f"{member} has forgotten {table} older than {seconds(age)}")
            elif self._now - age > since:
                gaps.append(f"a gateway of {member} started {seconds(age)} ago")
        return gaps

    def _silent_gateways(self) -> list[str]:
        return [gap for gap in self.missing if not gap.startswith("applier ")]
