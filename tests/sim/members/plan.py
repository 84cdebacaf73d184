"""What a seed decides before its cluster starts."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

CHOICES = {
    "snapshot-count": (5, 30, 100_000),
    "snapshot-catchup-entries": (1, 10, 5000),
    "max-wals": (2, 5),
    "pre-vote": ("true", "true", "false"),
    "gateways": (1, 1, 2),
    "experimental-direct-peer-links": ("true", "true", "false"),
    "compaction-batch-limit": (2, 1000),
    "auto-compaction-retention": ("0", "0", "3s"),
    "watch-progress-notify-interval": ("1s", "10m"),
    "corrupt-check-time": ("0s", "0s", "4s"),
    "feature-gates": ("", "LeaseCheckpoint=true,CompactHashCheck=true", "InitialCorruptCheck=true"),
    "compact-hash-check-time": ("3s",),
    "auth-token-ttl": (5, 300),
    "bcrypt-cost": (4,),
    "audit-log": ("", "stdout"),
    "enable-faults": ("true", "false", "false"),
    "manage-members": ("true", "false"),
    "manage-space": ("true", "false"),
}
BACKUP_CHOICES = {"backup-interval": ("500ms", "2s"), "backup-snapshot-interval": ("5s", "1h")}


@dataclass
class Plan:
    size: int
    flags: dict[str, object]
    has_backup: bool
    has_users: bool
    is_preempted: bool
    value_bytes: int
    fault_seconds: float

    @property
    def manages_members(self) -> bool:
        return self.flags["manage-members"] == "true"


def draw(chance: Random) -> Plan:
    has_backup = chance.random() < 0.5
    choices = CHOICES | BACKUP_CHOICES if has_backup else CHOICES
    flags = {flag: chance.choice(values) for flag, values in choices.items()}
    return Plan(
        size=chance.choice((1, 3, 3, 3, 3, 3, 3, 5)),
        flags=flags,
        has_backup=has_backup,
        # With users, a member can replace itself only over TLS.
        has_users=flags["manage-members"] == "false" and chance.random() < 0.7,
        is_preempted=chance.random() < 0.3,
        value_bytes=chance.choice((20, 300, 6000)),
        fault_seconds=chance.uniform(6, 14),
    )
