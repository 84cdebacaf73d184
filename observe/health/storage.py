"""Rules about data: alarms, disks, the quota, the backup and a migration."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Cluster, Member
from trouped.observe.health.schema import (
    Backup,
)
from trouped.observe.units import counted, seconds, size

SLOW_SYNC_SECONDS: Final = 0.05
SYNCING_SECONDS_MIN: Final = 0.5
"""Syncs that took less time together are too few to judge a disk by."""
NEAR_SHARE: Final = 0.8
GROWING_SHARE: Final = 0.5
GROWING_SECONDS: Final = 3600.0
"""From GROWING_SHARE of a limit on, a database that reaches it within this time is near it."""
ROOM_BYTES_MIN: Final = 16 << 20
STALE_SECONDS: Final = 10.0
STALE_INTERVALS: Final = 5
ABANDONED_SECONDS: Final = 600.0
_FREE_SPACE: Final = "Delete keys, then run `etcdctl compact` and `etcdctl defrag`"


def check(member: Member) -> Iterator[Finding]:
    """Yield the findings about the disk, database and backup of a member that has answered."""
    if "disk" in member.vitals:
        yield from _disk(member)
    if "space" in member.vitals:
        yield from _limits(member)
    if (backup := member.vitals.get("backup")) and member.is_settled:
        yield from _backup(member.name, backup)


def check_cluster(cluster: Cluster) -> Iterator[Finding]:
    """Yield the findings about replicated state: alarms and a migration."""
    for alarm in cluster.replicated.get("alarms", ()):
        member = cluster.find(alarm["member"])
        if alarm["type"] == "NOSPACE":
            yield _no_space(member, alarm["member"])
        elif alarm["type"] == "CORRUPT":
            yield _corrupt(member, alarm["member"])
    yield from _migration(cluster)


def _no_space(member: Member | None, member_id: str) -> Finding:
    cause = f"the NOSPACE alarm of {member.name if member else member_id} is raised"
    remedy = f"{_FREE_SPACE}, or raise --quota-backend-bytes. Then run `etcdctl alarm disarm`."
    space = member.vitals.get("space") if member else None
    if space and (quota := space["quota_bytes"]) > 0:
        cause += f"; its database uses {size(space['in_use_bytes'])} of its quota of {size(quota)}"
        if space["in_use_bytes"] < GROWING_SHARE * quota:
            remedy = "There is room within the quota, so run `etcdctl alarm disarm`."
    name = member.name if member else ""
    return Finding(
        Kind.QUOTA_EXCEEDED, Severity.CRITICAL, name, "NOSPACE alarm", "Writes fail", cause, remedy
    )


def _corrupt(member: Member | None, member_id: str) -> Finding:
    if member:
        cause = f"the CORRUPT alarm of {member.name} is raised, which means that its data differs"
        remedy = f"Replace {member.name}, then run `etcdctl alarm disarm`."
    elif member_id == "0":
        cause = "a CORRUPT alarm was raised when members differed, and no majority could decide"
        remedy = "Once the member with the wrong data is gone, run `etcdctl alarm disarm`."
    else:
        cause = f"a CORRUPT alarm is raised for {member_id}, which is not a member"
        remedy = (
            "If a copy of this cluster was promoted, this is its fence: move the clients to the "
            "copy. Otherwise run `etcdctl alarm disarm`."
        )
    name = member.name if member else ""
    return Finding(
        Kind.CORRUPT, Severity.CRITICAL, name, "CORRUPT alarm", "Writes fail", cause, remedy
    )


def _disk(member: Member) -> Iterator[Finding]:
    name, disk = member.name, member.vitals["disk"]
    if disk["is_full"]:
        cause = f"{name}'s disk is full, with {size(disk['available_bytes'])} free"
        remedy = f"Enlarge the volume, or delete other files. Or else: {_FREE_SPACE.lower()}."
        if disk.get("lacks_inodes"):  # not reported before release 0.5
            cause = f"{name}'s volume is out of inodes, so no file can be created"
            remedy = "Delete other files on the volume. `df -i` and `du --inodes` find them."
        yield Finding(
            Kind.DISK_FULL,
            Severity.CRITICAL,
            name,
            brief="disk full",
            effect=f"Writes through {name} fail",
            cause=cause,
            remedy=remedy,
            disables=True,
            stops_raft=disk["is_log_blocked"],
        )
    mean = disk["sync_seconds"] / disk["syncs"] if disk["syncs"] > 0 else 0.0
    if mean >= SLOW_SYNC_SECONDS and disk["sync_seconds"] >= SYNCING_SECONDS_MIN:
        yield Finding(
            Kind.DISK_SLOW,
            Severity.WARNING,
            name,
            brief="disk slow",
            effect="Writes are slow" if member.is_leader else f"Writes through {name} are slow",
            cause=f"{name}'s Raft log syncs take {seconds(mean)} on average "
            f"({counted(disk['syncs'], 'sync')} in {seconds(disk['seconds'])})",
            remedy="Check the disk with `iostat -x 1`. Move --wal-dir to a faster or quieter one.",
        )


def _limits(member: Member) -> Iterator[Finding]:
    """Warn before the database reaches its quota, or fills its disk."""
    name, space, disk = member.name, member.vitals["space"], member.vitals.get("disk", {})
    used, quota = space["in_use_bytes"], space["quota_bytes"]
    is_alarmed = any(alarm["type"] == "NOSPACE" for alarm in member.vitals["alarms"])
    if quota > 0 and not is_alarmed and (when := _when_full(member, quota)):
        yield Finding(
            Kind.QUOTA_NEAR,
            Severity.WARNING,
            name,
            brief="near its quota",
            effect=f"Writes will fail {when}",
            cause=f"{name}'s database uses {size(used)}, {used / quota:.0%} of its quota",
            remedy=f"{_FREE_SPACE}, or raise --quota-backend-bytes. `troupectl usage` shows what "
            "fills it, and --manage-space compacts by itself.",
        )
    if not disk.get("available_bytes") or disk["is_full"]:
        return
    room = disk["room_bytes"]
    when = _when_full(member, space["db_bytes"] + room)
    if when or room < ROOM_BYTES_MIN:
        yield Finding(
            Kind.DISK_FILLING,
            Severity.WARNING,
            name,
            brief="disk nearly full",
            effect=f"Writes through {name} will fail {when or 'when the disk is full'}",
            cause=f"{name}'s disk has {size(disk['available_bytes'])} free, of which the database "
            f"may use {size(room)}",
            remedy=f"Enlarge the volume, or delete other files. Or else: {_FREE_SPACE.lower()}.",
        )


def _when_full(member: Member, limit_bytes: int) -> str:
    """Say when the database will reach a limit, or return "" if it is not near that."""
    space, flags = member.vitals["space"], member.vitals.get("flags", {})
    used, growth = space["in_use_bytes"], space["growth_bytes_per_second"]
    left = max(0, limit_bytes - used) / growth if growth > 0 else inf
    # A database that is compacted regularly grows in between, and then shrinks again.
    is_compacted = flags.get("manage-space") or flags.get("auto-compaction-retention")
    is_soon = left < GROWING_SECONDS and not is_compacted
    if used < (GROWING_SHARE if is_soon else NEAR_SHARE) * limit_bytes:
        return ""
    if left == inf:
        return f"after another {size(max(0, limit_bytes - used))}"
    return f"in about {seconds(max(1, round(left)))}, at the last minute's rate"


def _backup(name: str, backup: Backup) -> Iterator[Finding]:
    lag, age = backup["lag_seconds"] or 0, backup["snapshot_age_seconds"] or 0
    allowed = max(STALE_SECONDS, STALE_INTERVALS * backup["interval_seconds"])
    severity = Severity.CRITICAL if lag >= allowed + ABANDONED_SECONDS else Severity.WARNING
    remedy = "Check the destination in --backup-url, and `troupectl state archiver`."
    effect = "Recent writes are not backed up"
    if lag < allowed:
        effect = "The backup is at risk"
    if backup.get("error"):
        cause = f'{name}\'s archiver reports "{backup["failure"]}": {backup["error"]}'
        yield Finding(Kind.BACKUP_FAILING, severity, name, "backup fails", effect, cause, remedy)
    elif lag >= allowed:
        cause = f"{name}'s backup was last up to date {seconds(lag)} ago"
        cause += f"; it waits for {backup['waiting_for']}" if backup.get("waiting_for") else ""
        yield Finding(Kind.BACKUP_STALE, severity, name, "backup stale", effect, cause, remedy)
    elif age > 2 * backup["snapshot_interval_seconds"] + ABANDONED_SECONDS:
        effect = "A restore takes ever longer"
        cause = f"the newest snapshot in {name}'s backup is {seconds(age)} old"
        yield Finding(Kind.BACKUP_STALE, severity, name, "backup stale", effect, cause, remedy)


def _migration(cluster: Cluster) -> Iterator[Finding]:
    migration = cluster.replicated.get("migration")
    if not migration:
        return
    name = next((member.name for member in cluster.members if member.is_leader), "")
    if migration["problem"]:
        is_final = migration["is_final"]
        yield Finding(
            Kind.MIGRATION_BROKEN,
            Severity.CRITICAL,
            name,
            brief="cannot follow",
            effect="The copy falls behind, and writes and linearizable reads fail",
            cause=f"{name or 'the cluster'} cannot follow its source: {migration['problem']}",
            remedy="Keep the clients on the source, and start a new copy with empty directories."
            if is_final
            else "Check the source and the --follow flags. Copying resumes by itself.",
        )
    elif migration["is_loading"]:
        yield Finding(
            Kind.MIGRATION_COPYING,
            Severity.WARNING,
            name,
            brief="copying",
            effect="Clients are refused",
            cause="the cluster is still copying its source's snapshot",
            remedy="Wait. `troupectl follow status` shows the progress.",
        )
