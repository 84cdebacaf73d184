"""What a seed decides before its cluster starts."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from pyrage import x25519

from trouped.storage.archive.encryption import Identities

RAFT_CHOICES = {
    "snapshot-count": (5, 5, 30, 100_000),
    "snapshot-catchup-entries": (1, 10, 5000),
    "max-wals": (1, 2, 5, 5),
    "pre-vote": ("true", "true", "false"),
    "initial-election-tick-advance": ("true", "true", "false"),
    "strict-reconfig-check": ("true", "false"),
    "experimental-direct-peer-links": ("true", "true", "false"),
    "gateways": (1,),
    "max-learners": (2,),
}
FEATURE_CHOICES = {
    "gateways": (1, 1, 2),
    "compaction-batch-limit": (2, 1000),
    "auto-compaction-retention": ("0", "0", "3s"),
    "watch-progress-notify-interval": ("1s", "10m"),
    "corrupt-check-time": ("0s", "0s", "4s"),
    "feature-gates": ("", "CompactHashCheck=true", "InitialCorruptCheck=true"),
    "compact-hash-check-time": ("3s",),
    "auth-token-ttl": (5, 300),
    "bcrypt-cost": (4,),
    "audit-log": ("", "stdout"),
    "enable-faults": ("true", "false", "false"),
    "manage-members": ("true", "false"),
    "manage-space": ("true", "false"),
}
BACKUP_CHOICES = {"backup-interval": ("500ms", "2s"), "backup-snapshot-interval": ("5s", "1h")}
IDENTITIES = Identities(
    [
        x25519.Identity.from_str(
            "AGE-SECRET-KEY-1NJ7ZU8RXR77GFKL88DUMLZ4TVAFEJ2LR2LGZZCVSHGYL8GY7HL4Q4JEG02"
        )
    ]
)
"""The key of encrypted backups. It is fixed, so that a seed's flags and logs repeat."""


@dataclass
class Plan:
    size: int
    flags: dict[str, object]
    value_bytes: int
    has_backup: bool = False
    has_users: bool = False

    @property
    def manages_members(self) -> bool:
        return self.flags.get("manage-members") == "true"


def draw(chance: Random, sizes: Sequence[int], flags: dict[str, object]) -> Plan:
    flags = _choose(chance, RAFT_CHOICES) | flags
    return Plan(chance.choice(sizes), flags, value_bytes=chance.choice((20, 300, 6000)))


def draw_with_features(chance: Random, sizes: Sequence[int], flags: dict[str, object]) -> Plan:
    plan = draw(chance, sizes, _choose(chance, FEATURE_CHOICES) | flags)
    plan.has_backup = chance.random() < 0.5
    if plan.has_backup:
        plan.flags |= _choose(chance, BACKUP_CHOICES)
    # With users, a member can replace itself only over TLS.
    plan.has_users = not plan.manages_members and chance.random() < 0.7
    return plan


def _choose(chance: Random, choices: dict[str, tuple]) -> dict[str, object]:
    return {flag: chance.choice(values) for flag, values in choices.items()}
