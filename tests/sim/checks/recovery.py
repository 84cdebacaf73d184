"""What must become true once the faults have ended. A wait that never ends fails the run."""

import asyncio
from typing import TYPE_CHECKING

from tests.sim.checks.history import pair_of
from tests.sim.client import Client
from tests.sim.faults.membership import remove_and_add
from tests.sim.member import Member
from tests.sim.plan import IDENTITIES
from tests.support.backup.source import restored, state_of
from trouped.actors.metrics.layout import ArchiverMetric, SnapshotterMetric
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import NOSPACE
from trouped.policy.egress import Trust
from trouped.policy.state_comparison import ALARM_ID
from trouped.storage.archive.urls import open_bucket
from trouped.storage.fs.quarantine import recorded_quarantine

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster

DISPUTE_SECONDS = 15
APPLY_SECONDS = 0.1
"""The history learns of an entry before any applier does."""


class NeedsForceError(Exception):
    """Snapshots have spread wrong data so far that only a forced recovery can help."""


class Recovery:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._history, self._world = cluster, cluster.history, cluster.world
        self._is_replacing = False

    async def repair(self) -> None:
        """Keep doing what the manual leaves to the operator."""
        cluster, operator = self._cluster, Client(self._cluster, "repairer")
        patient_until = cluster.scheduler.now + DISPUTE_SECONDS
        while True:
            if cluster.scheduler.now > patient_until:
                await self._settle_dispute()
            for member in cluster.servers:
                is_stopped = recorded_quarantine(member.data_dir / "member") and not member.is_on
                if is_stopped and not cluster.plan.manages_members:
                    await self._replace(member)
            for owner, alarm in sorted(self._history.alarms):
                if self._needs_operator(owner, alarm):
                    fields = {"memberID": owner, "alarm": alarm}
                    await operator.insist("Maintenance/Alarm", action="DEACTIVATE", **fields)
            await asyncio.sleep(1.0)

    async def _settle_dispute(self) -> None:
        """The member that could break a tie may need a snapshot, which neither side sends."""
        members = self._cluster.members
        wrong = [one for one in members if one.id in self._cluster.copies.wrong]
        serving = [one for one in wrong if one.is_on and one.transport.trust != Trust.DISPUTED]
        if 2 * len(wrong) >= len(members):
            assert not serving or wrong == members, f"the wrong copies {serving} still serve"
            raise NeedsForceError
        for member in wrong:
            if member.node and member not in serving:
                self._world.note("dispute settled by the operator", member)
                await self._replace(member)

    async def _replace(self, member: Member) -> None:
        self._is_replacing = True
        await remove_and_add(member)
        self._is_replacing = False

    def _needs_operator(self, owner: int, alarm: int) -> bool:
        if alarm == NOSPACE:
            return self._cluster.plan.flags.get("manage-space") != "true"
        assert self._cluster.copies.tainted_voters, "a false CORRUPT alarm"
        return owner != ALARM_ID  # as in etcd, the alarms of etcd's own checks stay

    async def check(self) -> None:
        cluster, machine, wrong = self._cluster, self._history.machine, self._cluster.copies.wrong
        await self._until("the wrong data is gone", all, lambda one: one.id not in wrong)
        await self._world.until("the alarms end", lambda: not self._history.alarms)
        await self._world.until("the repair ends", lambda: not self._is_replacing)
        await cluster.await_whole()
        for member in cluster.servers:
            self._world.awaited = f"{member} takes and audits a write, and has the right keys"
            while not await self._serves(Client(cluster, "checker", member=member)):
                await asyncio.sleep(1.0)
        index = machine.applied_index
        for learner in () if cluster.copies.tainted else cluster.learners:
            await self._world.until(
                "the learner catches up", lambda one=learner: one.applied_index >= index
            )
        compacted, durable = machine.compact_revision, SnapshotterMetric.DURABLE_INDEX
        await self._until("pruning ends", all, lambda one: one.applier.pruned_to >= compacted)
        await self._until(
            "checkpoints go on",
            all,
            lambda one: one.metric("snapshotter", durable) >= index,
        )
        if cluster.plan.has_backup:
            await self._check_backup()

    async def _serves(self, client: Client) -> bool:
        revision = (await client.insist("KV/Put", key=b"end")).header.revision
        gateways = client.member.gateways.values()
        assert any(one.may_explain(revision) for one in gateways), "a write has no known client"
        read = await client.insist("KV/Range", key=b"\0", range_end=b"\0")
        is_right = [*map(pair_of, read.kvs)] == self._history.pairs(b"", read.header.revision)
        assert is_right or client.member.id in self._cluster.copies.tainted, "its keys are wrong"
        if is_right and self._cluster.plan.flags.get("audit-log") and client.member.is_on:
            return b'"end"' in client.member.supervisor.take_audit_log()
        return is_right

    async def _check_backup(self) -> None:
        cluster, history = self._cluster, self._history

        def is_complete() -> bool:
            """A lease without keys comes and goes without a revision."""
            if not (leader := cluster.leader) or history.granted - history.revoked_at.keys():
                return False
            revision = leader.metric("archiver", ArchiverMetric.REVISION)
            complete_at = leader.metric("archiver", ArchiverMetric.COMPLETE_MS) / 1000
            revoked_at = max(history.revoked_at.values(), default=0) + leader.machine.unix_offset
            return revision >= history.machine.revision and complete_at > revoked_at + APPLY_SECONDS

        await self._world.until("the backup catches up", is_complete)
        self._world.awaited = "a restore ends"
        for member in cluster.members:
            member.hold()
        bucket, now_ms = open_bucket(cluster.backup_url), int(env.time() * 1000)
        found = restored(bucket, self._world.folder, now_ms=now_ms, identities=IDENTITIES)
        states = [state_of(one.database) for one in cluster.members]
        assert states.count(found) > len(states) // 2, f"restored {found}, not {states[0]}"
        self._world.counts["backup restored"] += 1

    async def _until(self, what: str, combine, holds) -> None:
        await self._world.until(what, lambda: combine(map(holds, self._cluster.servers)))
