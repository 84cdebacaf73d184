"""Compares the two clusters, and carries out a promotion.

Each method starts from the replicated state alone, so a new mirror resumes whatever its predecessor
had begun. kv/follow/state.py explains why that is safe.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import closing
from typing import Final

from trouped.actors.mirror.copier import Copier
from trouped.actors.mirror.steps import Steps
from trouped.actors.runtime import failpoints
from trouped.actors.source.client import Source, SourceError
from trouped.actors.source.replica import Replica
from trouped.base.records import field_names, replaced
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import Code, EtcdError
from trouped.kv.follow.state import Comparison, Phase, Verb, abandoned_fences, fence_id
from trouped.transport.local.log import Logger

HASH_SECONDS: Final = 300.0
CATCH_UP_SECONDS: Final = 30.0
HOLD_SECONDS: Final = 5.0
"""How long one mirror tries to finish a promotion that holds writes."""
QUICK_HASH_SECONDS: Final = 1.0
"""A comparison that takes longer is not repeated while writes are held."""
GONE_SECONDS: Final = 3.0
HASH_TRIES: Final = 5
INTERRUPTED: Final = (
    "clients compacted the history during every comparison; pause their compactions"
)
RETRY_SECONDS: Final = 0.1
ACTIVATE, DEACTIVATE, LIST = (
    pb.AlarmRequest.ACTIVATE,
    pb.AlarmRequest.DEACTIVATE,
    pb.AlarmRequest.GET,
)


class Promotion:
    """Serves the operator's requests to compare and to promote."""

    def __init__(
        self,
        source: Source,
        replica: Replica,
        steps: Steps,
        copier: Copier,
        log: Logger,
        *,
        quota_bytes: int,
    ) -> None:
        self._source = source
        self._replica = replica
        self._steps = steps
        self._copier = copier
        self._log = log
        self._quota_bytes = quota_bytes

    async def serve(self) -> None:
        """Do what the state asks for, if anything."""
        state = self._replica.refresh()
        if state.phase in (Phase.CHECKING, Phase.FENCING):
            try:
                await self._promote()
            except (SourceError, TimeoutError) as error:
                reason = str(error) or "the copy did not catch up with the source in time"
                self._log.warning("rolling the promotion back", error=reason)
                await self._steps.take(Verb.ROLL_BACK, reason)
                failpoints.hit("followAfterRollBack")
                await self.unfence()
        elif state.phase == Phase.FOLLOWING and state.comparisons_wanted > state.comparison.number:
            await self._compare()

    async def _promote(self) -> None:
        state = self._replica.state
        self._log.info("promoting", attempt=state.attempt, forced=state.is_forced)
        self._check_writable()
        if state.is_forced:
            await self._check_source_is_gone()
        else:
            if state.phase == Phase.CHECKING:
                await self._verify_and_hold()
            async with asyncio.timeout(HOLD_SECONDS):
                while not await self._try_to_drain():
                    await asyncio.sleep(RETRY_SECONDS)
        failpoints.hit("followBeforeTakeOver")
        await self._steps.take(Verb.TAKE_OVER)

    def _check_writable(self) -> None:
        reader = self._replica.reader
        with reader.view() as view:
            if view.alarms():
                raise SourceError("this cluster has an alarm, and could not accept writes")
        if 0 < self._quota_bytes <= reader.sizes()[1]:
            raise SourceError("the copy exceeds --quota-backend-bytes, and could not accept writes")

    async def _check_source_is_gone(self) -> None:
        """Ask repeatedly: one call also fails in an election, or if only its member is down."""
        deadline = time.monotonic() + GONE_SECONDS
        while True:
            is_last = time.monotonic() >= deadline
            try:
                await self._source.position(GONE_SECONDS)
                break
            except SourceError as error:
                if error.code != Code.UNAVAILABLE:
                    break
            if is_last:
                return
            await asyncio.sleep(RETRY_SECONDS)
        raise SourceError("the source still answers: stop it first, or promote without --force")

    async def _check_source_has_space(self) -> None:
        """In etcd 3.5, raising or clearing a NOSPACE alarm lifts the fence, which stays listed."""
        request = pb.AlarmRequest(action=LIST, alarm=pb.AlarmType.NOSPACE)
        response = await self._source.request("Maintenance/Alarm", request, pb.AlarmResponse)
        if any(one.alarm == pb.AlarmType.NOSPACE for one in response.alarms):
            raise SourceError("the source has a NOSPACE alarm: free space there and disarm it")

    async def _verify_and_hold(self) -> None:
        """Do the slow work while writes still flow, and then hold them."""
        await self.unfence()
        await self._check_source_has_space()
        await self._copier.sync_users()
        await self._copier.sync_leases(checks_ttls=True)
        began = time.monotonic()
        if problem := (await self._compare()).problem:
            raise SourceError(problem)
        is_quick = time.monotonic() - began < QUICK_HASH_SECONDS
        async with asyncio.timeout(CATCH_UP_SECONDS):
            await self._copier.reach((await self._copier.position()).revision)
        failpoints.hit("followBeforeHold")
        await self._steps.take(Verb.HOLD, is_quick)

    async def _try_to_drain(self) -> bool:
        """Return False if the source is unavailable, which it is during an election."""
        try:
            await self._fence_and_drain()
        except SourceError as error:
            if error.code != Code.UNAVAILABLE:
                raise
            self._log.warning("the source is unavailable during the promotion", error=error.text)
            return False
        return True

    async def _fence_and_drain(self) -> None:
        copier, state = self._copier, self._replica.state
        fence = fence_id(state)
        await copier.position()  # never fence another cluster
        failpoints.hit("followBeforeFence")
        await self._alarm(ACTIVATE, fence)
        failpoints.hit("followAfterFence")
        final = await copier.position()
        await copier.reach(final.revision)
        await copier.sync_leases()
        await copier.sync_users()
        await copier.sync_compaction()
        failpoints.hit("followAfterDrain")
        if state.compares_again and (problem := (await self._compare()).problem):
            raise SourceError(problem)
        await self._check_source_has_space()
        alarmed = await self._alarm(LIST)
        if set(alarmed) - {fence, *abandoned_fences(state, alarmed)}:
            raise SourceError("the source is corrupt, or another cluster has fenced it")
        now = await copier.position()
        if fence not in alarmed or (now.revision, now.auth) != (final.revision, self._replica.auth):
            raise SourceError("the source changed after it was fenced, or its alarm was disarmed")

    async def unfence(self) -> None:
        """Remove the fences of attempts that were rolled back. One may arrive at any later time."""
        state = self._replica.refresh()
        if state.attempt:
            for fence in abandoned_fences(state, await self._alarm(LIST)):
                await self._alarm(DEACTIVATE, fence)
                self._log.info("unfenced the source")

    async def _alarm(self, action: pb.AlarmRequest.AlarmAction, member_id: int = 0) -> list[int]:
        request = pb.AlarmRequest(action=action, memberID=member_id, alarm=pb.AlarmType.CORRUPT)
        response = await self._source.request("Maintenance/Alarm", request, pb.AlarmResponse)
        return [one.memberID for one in response.alarms if one.alarm == pb.AlarmType.CORRUPT]

    # --- hashes -----------------------------------------------------------------------------------

    async def _compare(self) -> Comparison:
        """Compare HashKV at the source's current revision, and record the outcome."""
        number = self._replica.state.comparisons_wanted
        found = Comparison(error=INTERRUPTED)
        try:
            async with self._copier.compaction_lock:
                for _ in range(HASH_TRIES):
                    if hashed := await self._hash_both():
                        found = hashed
                        break
        except SourceError as error:
            found = Comparison(error=error.text)
        except TimeoutError:
            found = Comparison(error="the copy did not catch up with the source in time")
        found = replaced(found, number=number)
        await self._steps.take(Verb.COMPARED, *(getattr(found, n) for n in field_names(Comparison)))
        return found

    async def _hash_both(self) -> Comparison | None:
        """Return None if a client of this cluster has compacted it, which changes the hash."""
        await self._copier.position()  # HashKV is a local read
        theirs = await self._source.request(
            "Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse, HASH_SECONDS
        )
        revision = theirs.hash_revision or theirs.header.revision
        async with asyncio.timeout(CATCH_UP_SECONDS):
            await self._copier.reach(revision)
        if theirs.compact_revision > self._replica.compact_revision:
            await self._steps.take(Verb.COMPACT, theirs.compact_revision)
        with closing(self._replica.reader.hash_history(revision)) as ours:
            try:
                while not ours.step():
                    await asyncio.sleep(0)
            except EtcdError:
                return None
        if max(ours.compact_revision, 0) != max(theirs.compact_revision, 0):
            return None
        return Comparison(0, revision, theirs.hash, ours.hash)
