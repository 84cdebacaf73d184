"""What must become true once the faults have ended. A wait that never ends fails the run."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from tests.sim.members.client import Client
from tests.sim.members.history import pair_of
from tests.support.backup.source import restored, state_of
from trouped.actors.metrics.layout import ArchiverMetric, SnapshotterMetric
from trouped.actors.shared.slots import cell_of
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import NOSPACE
from trouped.policy.egress import Trust
from trouped.storage.archive.urls import open_bucket
from trouped.storage.fs.quarantine import recorded_quarantine

if TYPE_CHECKING:
    from tests.sim.members.cluster import Cluster

DISPUTE_SECONDS = 15


class Recovery:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._history = cluster, cluster.history

    async def repair(self) -> None:
        """Keep doing what the manual leaves to the operator."""
        cluster, operator = self._cluster, Client(self._cluster, "repairer")
        patient_until = cluster.scheduler.now + DISPUTE_SECONDS
        while True:
            for member in cluster.members:
                is_stopped = recorded_quarantine(member.data_dir / "member") and not member.is_on
                # The member that could break a tie may need a snapshot, which neither side sends.
                is_tied = member.has_wrong_data and member.transport.trust == Trust.DISPUTED
                is_tied &= member.is_on and cluster.scheduler.now > patient_until
                if is_tied or (is_stopped and not cluster.plan.manages_members):
                    await cluster.nemesis.remove_and_add(member)
            for alarm in (await operator.insist("Maintenance/Alarm")).alarms:
                if self._needs_operator(alarm.alarm):
                    fields = {"memberID": alarm.memberID, "alarm": alarm.alarm}
                    await operator.insist("Maintenance/Alarm", action="DEACTIVATE", **fields)
            await asyncio.sleep(1.0)

    def _needs_operator(self, alarm: int) -> bool:
        flags, counts = self._cluster.plan.flags, self._cluster.counts
        if alarm == NOSPACE:
            return flags["manage-space"] == "false"
        assert counts["fault miscalculate"] or counts["fault damage"], "a false CORRUPT alarm"
        # As in etcd, the alarms of etcd's own checks stay until they are disarmed.
        return flags["corrupt-check-time"] != "0s" or "CompactHashCheck" in flags["feature-gates"]

    async def check(self) -> None:
        cluster, machine = self._cluster, self._history.machine
        for member in cluster.members:
            cluster.awaited = f"{member} takes and audits a write, and has the right keys"
            while not await self._serves(Client(cluster, "checker", member=member)):
                await asyncio.sleep(1.0)
        index = machine.applied_index
        compacted, durable = machine.compact_revision, SnapshotterMetric.DURABLE_INDEX
        await self._until("pruning ends", all, lambda one: one.applier.pruned_to >= compacted)
        await self._until(
            "checkpoints go on",
            all,
            lambda one: one.shm.get("snapshotter", cell_of(durable)) >= index,
        )
        if cluster.plan.has_backup:
            await self._check_backup()

    async def _serves(self, client: Client) -> bool:
        await client.insist("KV/Put", key=b"end")
        read = await client.insist("KV/Range", key=b"\0", range_end=b"\0")
        is_right = [*map(pair_of, read.kvs)] == self._history.pairs(b"", read.header.revision)
        assert is_right or client.member.has_wrong_data
        if is_right and self._cluster.plan.flags["audit-log"] and client.member.is_on:
            return b'"end"' in client.member.take_audit_log()
        return is_right

    async def _check_backup(self) -> None:
        cluster, cell = self._cluster, cell_of(ArchiverMetric.REVISION)
        await self._until(
            "the backup catches up",
            any,
            lambda one: one.shm.get("archiver", cell) >= self._history.machine.revision,
        )
        cluster.awaited = "a restore"
        for member in cluster.members:
            cluster.held.add(member)
            member.stop()
        bucket, now_ms = open_bucket(cluster.backup_url), int(env.time() * 1000)
        found = restored(bucket, cluster.folder, now_ms=now_ms)
        states = [state_of(one.data_dir / "member/db") for one in cluster.members]
        assert states.count(found) > len(states) // 2, f"restored {found}, not {states[0]}"
        cluster.count("backup restored")

    async def _until(self, what: str, combine, holds) -> None:
        self._cluster.awaited = what
        while not combine(map(holds, self._cluster.members)):
            await asyncio.sleep(0.2)
