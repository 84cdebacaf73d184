"""What a finding consists of, and its kinds."""

from __future__ import annotations

from enum import Enum, StrEnum
from typing import Any

from trouped.base.records import frozen


class Severity(StrEnum):
    """How urgent a finding is, in descending order."""

    CRITICAL = "critical"
    """Clients' requests fail, or data is at risk."""
    WARNING = "warning"
    """Clients are served, but more slowly, with less redundancy, or not for much longer."""
    INFO = "info"
    """Worth knowing, and possibly intended."""


class Kind(Enum):
    """The kinds of finding, each with its section of the manual.

    Findings of equal severity are listed in this order, which puts causes before their symptoms.
    folding.py relies on it. The names are labels of a metric, so never change them.
    """

    NO_ANSWER = "no-answer", "operate/troubleshooting.md#symptoms"
    SPLIT_BRAIN = "split-brain", "operate/clustering.md#members-with-different-histories"
    DATA_DIFFERS = "data-differs", "operate/maintenance.md#when-members-differ"
    CORRUPT = "corrupt", "operate/maintenance.md#corruption-checks"
    NO_QUORUM = "no-quorum", "operate/clustering.md#recovering-from-a-lost-quorum"
    DISK_FULL = "disk-full", "operate/maintenance.md#running-out-of-space"
    QUOTA_EXCEEDED = "quota-exceeded", "operate/maintenance.md#running-out-of-space"
    DISK_ERRORS = "disk-errors", "operate/troubleshooting.md#exit-codes"
    DISK_HUNG = "disk-hung", "observe/isolation.md#what-clients-notice"
    OUT_OF_MEMORY = "out-of-memory", "operate/deployment.md#running-in-a-container"
    CRASH_LOOP = "crash-loop", "operate/troubleshooting.md#exit-codes"
    RUN_DIRECTORY_LOST = "run-directory-lost", "operate/troubleshooting.md#symptoms"
    ACTOR_FROZEN = "actor-frozen", "observe/isolation.md#what-clients-notice"
    ACTOR_STUCK = "actor-stuck", "observe/isolation.md#what-clients-notice"
    MEMBER_ISOLATED = "member-isolated", "observe/diagnosis.md#links"
    JOINER_WAITING = "joiner-waiting", "operate/clustering.md#when-a-member-waits-or-refuses"
    MEMBER_UNREACHABLE = "member-unreachable", "operate/clustering.md#changing-the-membership"
    MEMBER_UNSTARTED = "member-unstarted", "operate/clustering.md#changing-the-membership"
    MEMBER_STOPPING = "member-stopping", "operate/troubleshooting.md#exit-codes"
    MEMBER_STARTING = "member-starting", "operate/troubleshooting.md#symptoms"
    CPU_THROTTLED = "cpu-throttled", "operate/deployment.md#running-in-a-container"
    DISK_SLOW = "disk-slow", "observe/observing.md#why-was-a-request-slow"
    ACTOR_SLOW = "actor-slow", "observe/observing.md#why-was-a-request-slow"
    ACTOR_RESTARTED = "actor-restarted", "observe/isolation.md#what-clients-notice"
    LINK_ONE_WAY = "link-one-way", "observe/diagnosis.md#links"
    LINK_DOWN = "link-down", "observe/diagnosis.md#links"
    LINK_FLAPPING = "link-flapping", "observe/diagnosis.md#links"
    LINK_LOSSY = "link-lossy", "observe/diagnosis.md#links"
    LINK_SLOW = "link-slow", "observe/diagnosis.md#links"
    MEMORY_LOW = "memory-low", "operate/deployment.md#running-in-a-container"
    DISK_FILLING = "disk-filling", "operate/maintenance.md#running-out-of-space"
    QUOTA_NEAR = "quota-near", "operate/maintenance.md#running-out-of-space"
    MIGRATION_BROKEN = "migration-broken", "operate/migration.md#when-following-breaks"
    MIGRATION_COPYING = "migration-copying", "operate/migration.md#the-procedure"
    BACKUP_FAILING = "backup-failing", "operate/backup.md#when-the-destination-fails"
    BACKUP_STALE = "backup-stale", "operate/backup.md#when-the-destination-fails"
    CERTIFICATE = "certificate", "operate/security.md#tls-for-clients"
    CLOCK_DIFFERS = "clock-differs", "start/guarantees.md#fault-model"
    WATCHERS_SLOW = "watchers-slow", "observe/observing.md#fields-of-troupectl-state-gateway-n"
    FAULT_INJECTED = "fault-injected", "observe/fault-injection.md#faults-in-actors-disks-and-links"
    CONNECTIONS_REJECTED = "connections-rejected", "observe/diagnosis.md#findings"
    CPU_SHORTAGE = "cpu-shortage", "observe/diagnosis.md#slow-requests"
    ACTOR_BACKLOG = "actor-backlog", "observe/observing.md#why-was-a-request-slow"
    MEMBER_LAGGING = "member-lagging", "observe/observing.md#the-whole-cluster-through-one-port"
    NO_LEADER = "no-leader", "observe/diagnosis.md#findings"
    REQUESTS_FAILING = "requests-failing", "observe/diagnosis.md#findings"
    PROBE_FAILS = "probe-fails", "observe/diagnosis.md#findings"
    REQUESTS_SLOW = "requests-slow", "observe/observing.md#why-was-a-request-slow"
    ENDPOINT_FAILS = "endpoint-fails", "operate/clients.md#troupectl"
    FLAGS_DIFFER = "flags-differ", "observe/diagnosis.md#flags-that-must-agree"
    RELEASES_DIFFER = "releases-differ", "operate/upgrade.md#upgrade"
    LEADER_CHANGES = "leader-changes", "observe/observing.md#the-status-page"
    FIGURES_MISSING = "figures-missing", "observe/observing.md#the-whole-cluster-through-one-port"
    LEARNER = "learner", "operate/clustering.md#changing-the-membership"
    CLIENT_DOMINATES = "client-dominates", "operate/maintenance.md#who-is-busy"

    def __init__(self, label: str, section: str) -> None:
        self.label = label
        self.manual = f"docs/{section}"


@frozen
class Finding:
    """Something that is wrong, why, and what to do."""

    kind: Kind
    severity: Severity
    member: str
    """The name of the member at fault, or "" if the finding concerns the whole cluster."""
    brief: str
    """A few words for the member's row in a table: "applier frozen"."""
    effect: str
    """What clients experience: "Writes fail"."""
    cause: str
    """The cause with its evidence: "m2's Raft log sync has taken 14 s"."""
    remedy: str
    disables: bool = False
    """Whether the member cannot serve its clients."""
    stops_raft: bool = False
    """Whether the member does not count towards a quorum."""
    peer: str = ""
    """The name of the member at the other end, if the finding is about a link."""
    symptoms: tuple[str, ...] = ()
    """What else was observed that this fault explains."""

    @property
    def rank(self) -> tuple[int, int]:
        """The key that sorts the most important finding first."""
        return list(Severity).index(self.severity), list(Kind).index(self.kind)

    def to_json(self) -> dict[str, Any]:
        """Return the finding as the debug routes and `troupectl doctor --json` show it."""
        return {
            "severity": self.severity.value,
            "kind": self.kind.label,
            "member": self.member,
            "effect": self.effect,
            "cause": self.cause,
            "symptoms": list(self.symptoms),
            "remedy": self.remedy,
            "manual": self.kind.manual,
        }
