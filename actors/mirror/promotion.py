"""Carries out a promotion, and removes the fences of those that have failed.

Each method starts from the replicated state alone, so a new mirror resumes whatever its predecessor
had begun. kv/migration/state.py explains why that is safe.
"""

import asyncio
from contextlib import suppress
from typing import Final

from trouped.actors.mirror.copier import Copier
from trouped.actors.mirror.hashes import CATCH_UP_SECONDS, QUICK_HASH_SECONDS, TOO_SLOW, Hashes
from trouped.actors.mirror.steps import Steps
from trouped.actors.runtime import failpoints
from trouped.actors.source.client import Source
from trouped.actors.source.connection import DivergedError, SourceError
from trouped.actors.source.replica import Replica
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import Code
from trouped.kv.migration.state import Phase, Verb
from trouped.net.client.errors import CallError
from trouped.policy.migration import fences
from trouped.policy.migration.identity import Position
from trouped.transport.local.log import Logger

HOLD_SECONDS: Final = 5.0
"""How long one mirror tries to finish a promotion that holds writes."""
GONE_SECONDS: Final = 3.0
RETRY_SECONDS: Final = 0.1
TWIN: Final = "this cluster's data was cloned or rolled back, and the other has fenced the source"
SECOND_SUCCESSOR: Final = (
    "another cluster has fenced the source to take over, and both would accept writes; "
    "if that cluster is lost too, save this one with `snapshot save --allow-stale` and restore it"
)


class Promotion:
    """Serves the operator's requests to compare and to promote."""

    def __init__(
        self,
        source: Source,
        replica: Replica,
        steps: Steps,
        copier: Copier,
        hashes: Hashes,
        *,
        log: Logger,
        quota_bytes: int,
    ) -> None:
        self._source = source
        self._replica = replica
        self._steps = steps
        self._copier = copier
        self._hashes = hashes
        self._log = log
        self._quota_bytes = quota_bytes

    async def serve(self) -> None:
        """Do what the state asks for, if anything."""
        state = self._replica.refresh()
        if state.phase in (Phase.CHECKING, Phase.FENCING):
            try:
                await self._promote()
            except (CallError, TimeoutError) as error:
                reason = str(error) or TOO_SLOW
                if isinstance(error, DivergedError):
                    await self._steps.end(reason)
                self._log.warning("rolling the promotion back", error=reason)
                await self._steps.take(Verb.ROLL_BACK, reason)
                failpoints.hit("followAfterRollBack")
                await self.check_fences()
        elif state.phase == Phase.FOLLOWING and state.comparisons_wanted > state.comparison.number:
            await self._hashes.compare()

    async def _promote(self) -> None:
        state = self._replica.state
        self._log.info("promoting", attempt=state.attempt, forced=state.is_forced)
        self._check_writable()
        if state.is_forced:
            await self._check_source_is_gone()
        else:
            if state.phase == Phase.CHECKING:
                await self._verify_and_hold()
            await self._drain_in_time()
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
        if self._replica.state.problem == fences.SUPERSEDED:
            raise SourceError(SECOND_SUCCESSOR)
        now = asyncio.get_running_loop().time
        deadline = now() + GONE_SECONDS
        while True:
            is_last = now() >= deadline
            if await self._source.answers(GONE_SECONDS):
                raise SourceError(
                    "the source still answers: stop it first, or promote without --force"
                )
            if is_last:
                return
            await asyncio.sleep(RETRY_SECONDS)

    def _check_alarms(self, position: Position) -> None:
        """In etcd 3.5, raising or clearing a NOSPACE alarm lifts the fence, which stays listed."""
        if position.is_full:
            raise SourceError("the source has a NOSPACE alarm: free space there and disarm it")
        if fences.foreign_alarms(self._replica.state, position.corrupt):
            raise SourceError("the source is corrupt, or another cluster has fenced it")

    async def _verify_and_hold(self) -> None:
        """Do the slow work while writes still flow, and then hold them."""
        self._check_alarms(await self.check_fences())
        await self._copier.check_v2_keys()
        await self._copier.sync_users()
        await self._copier.sync_leases(checks_ttls=True)
        now = asyncio.get_running_loop().time
        began = now()
        if problem := (await self._hashes.compare()).problem:
            raise SourceError(problem)
        is_quick = now() - began < QUICK_HASH_SECONDS
        async with asyncio.timeout(CATCH_UP_SECONDS):
            await self._copier.reach((position := await self.check_fences()).revision)
        self._check_alarms(position)
        failpoints.hit("followBeforeHold")
        await self._steps.take(Verb.HOLD, is_quick)

    async def _drain_in_time(self) -> None:
        """Try again while the source is unavailable, which it is during an election."""
        reason = TOO_SLOW
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_SECONDS):
                while True:
                    try:
                        return await self._fence_and_drain()
                    except CallError as error:
                        if error.code != Code.UNAVAILABLE:
                            raise
                        reason = error.text
                    self._log.warning("the source is unavailable for the promotion", error=reason)
                    await asyncio.sleep(RETRY_SECONDS)
        raise SourceError(reason)

    async def _fence_and_drain(self) -> None:
        copier, state = self._copier, self._replica.state
        fence = fences.fence_id(state)
        failpoints.hit("followBeforeFence")
        await self._alarm(pb.AlarmRequest.ACTIVATE, fence)
        failpoints.hit("followAfterFence")
        final = (await self._source.read()).revision
        await copier.reach(final)
        await copier.sync_leases()
        await copier.sync_users()
        await copier.sync_compaction()
        failpoints.hit("followAfterDrain")
        if state.compares_again and (problem := (await self._hashes.compare()).problem):
            raise SourceError(problem)
        users = self._replica.auth
        await copier.sync_users()
        now = await self._source.position()
        self._check_alarms(now)
        if fence not in now.corrupt or (now.revision, self._replica.auth) != (final, users):
            raise SourceError("the source changed after it was fenced, or its alarm was disarmed")

    async def check_fences(self) -> Position:
        """Remove the fences of failed attempts, which may arrive late. Return the position."""
        position = await self._source.position()
        state = self._replica.refresh()
        if fences.has_twin(state, position.corrupt):
            raise DivergedError(TWIN)
        for fence in fences.abandoned_fences(state, position.corrupt):
            await self._alarm(pb.AlarmRequest.DEACTIVATE, fence)
            self._log.info("unfenced the source")
        return position

    async def _alarm(self, action: pb.AlarmRequest.AlarmAction, member_id: int) -> None:
        request = pb.AlarmRequest(action=action, memberID=member_id, alarm=pb.AlarmType.CORRUPT)
        await self._source.request("Maintenance/Alarm", request, pb.AlarmResponse)
