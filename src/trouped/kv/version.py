"""The etcd versions that trouped reports to clients, and the choice of the cluster version.

trouped implements etcd's API, so it reports an etcd version (`VERSION`) rather than its own release
number. Which of trouped's features a member supports is tracked separately, by `RELEASE`.
"""

import re
from typing import Final

VERSION: Final = "3.7.1"
"""Server version: `Status.version`, `GET /version` "etcdserver", first line of `--version`."""

CLUSTER_VERSION: Final = "3.7.0"
"""Cluster and storage version of a fresh cluster: major.minor of VERSION, patch 0."""

RELEASE: Final = 8
"""The feature level of this release of trouped, independent of the etcd version it reports.

Pings carry it, so that a member can refuse a peer that is too old. Each release needs its own.
"""

REPLICA_RELEASE: Final = 7
"""The recorded feature level from which the membership has read replicas. Old Raft logs need it."""

OLDEST_PEER_RELEASE: Final = 7
"""The feature level of 0.9, the oldest release that can share a cluster with this one.

The pings of 0.8 are the same, so a member cannot refuse that release.
"""
TOO_OLD: Final = (
    "runs a trouped release before 0.9: upgrade every member to 0.9 first, or stop all members and "
    "upgrade them together (docs/operate/upgrade.md#older-releases)"
)
"""What is said about a peer that is refused for its release."""

MIN_CLUSTER_VERSION: Final = "3.0.0"
"""The oldest cluster version that a member of this version can join."""


_NUMBER_MAX: Final = (1 << 63) - 1
_TARGET: Final = r"(\d+)\.(\d+)(?:\.(\d+)(?:-[0-9a-z.-]*)?(?:\+[0-9a-z.-]*)?)?"


def downgrade_target(text: str) -> tuple[int, int]:
    """Parse a downgrade target, such as `3.6` or `3.6.0`, into (major, minor).

    Raises ValueError if it is not a version. As in etcd, the patch version and any suffix are
    ignored.
    """
    found = re.fullmatch(_TARGET, text, re.ASCII | re.IGNORECASE)
    if found is None or any(int(part or 0) > _NUMBER_MAX for part in found.groups()):
        raise ValueError(f"version {text!r}")
    return int(found[1]), int(found[2])


def packed(version: str) -> int:
    """Return a version as `major << 16 | minor << 8 | patch`. Raises ValueError if invalid."""
    major, minor, patch = map(int, version.split("."))
    if not all(0 <= part < 256 for part in (major, minor, patch)):
        raise ValueError(f"version {version!r}")
    return major << 16 | minor << 8 | patch


def next_cluster_version(decided: str | None, lowest: int, target: str = "") -> str | None:
    """Return the etcd cluster version that a leader should propose; None to leave it unchanged.

    `decided` is the current cluster version, or None if there is none yet. `lowest` is the lowest
    server version of all members, as `packed` returns it, or 0 while any member's version is
    unknown. `target` is the version that a downgrade in progress aims for, or "".

    A cluster without a version gets `lowest`, or MIN_CLUSTER_VERSION while `lowest` is unknown. An
    existing cluster version is raised to `lowest` once all members' versions are known, but never
    to another major version (as in etcd's decideClusterVersion). Only a downgrade lowers the
    cluster version, to `target`.
    """
    if not lowest:
        return MIN_CLUSTER_VERSION if decided is None else None
    major, minor = lowest >> 16, lowest >> 8 & 0xFF
    wanted = f"{major}.{minor}.0"
    if decided is None:
        return wanted
    known = packed(decided)
    if target:
        below = (packed(target) >> 8) + 1
        return target if below == known >> 8 and below == lowest >> 8 else None
    return wanted if known >> 16 == major and known >> 8 < lowest >> 8 else None
