"""Compares HashKV of the copy and the source, on request and whenever the source may be another.

The verification of a connection compares only a sample of the history. An *audit* follows it with
the hashes, which cover everything, and ends the migration if they differ. It is due only after a
new connection or Raft term. A mere pause of the source does not count, because a hash causes one.
"""

import asyncio
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from trouped.actors.mirror.copier import Copier
from trouped.actors.mirror.steps import Steps
from trouped.actors.source.client import Source
from trouped.actors.source.connection import DivergedError
from trouped.actors.source.replica import Replica
from trouped.base.records import field_names
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import COMPACTED, FUTURE_REV, EtcdError
from trouped.kv.migration.state import Comparison, Phase, Verb
from trouped.net.client.errors import CallError

CATCH_UP_SECONDS: Final = 30.0
QUICK_HASH_SECONDS: Final = 1.0
"""The longest time for which writes are made to wait for a comparison."""
HASH_TRIES: Final = 5
RETRY_SECONDS: Final = 0.4
AUDIT_REST: Final = 50
"""An audit is followed by a rest that is this many times as long as the source took to hash."""
TOO_SLOW: Final = "the copy did not catch up with the source in time"
INTERRUPTED: Final = (
    "clients compacted the history during every comparison; pause their compactions"
)


class Hashes:
    """The mirror's comparisons."""

    def __init__(self, source: Source, replica: Replica, steps: Steps, copier: Copier) -> None:
        self._source = source
        self._replica = replica
        self._steps = steps
        self._copier = copier
        self._now = asyncio.get_running_loop().time
        self._audited = -1  # the value of `Source.epoch` that the last audit covers
        self._awaited = -1  # likewise for the last wait
        self._rests_until = 0.0
        self._attempt: asyncio.Future[None] = asyncio.Future()  # the next or the running audit

    async def compare(self) -> Comparison:
        """Compare at the source's current revision, and record the outcome."""
        number = self._replica.state.comparisons_wanted
        found = Comparison(error=INTERRUPTED)
        try:
            async with self._copier.compaction_lock:
                for _ in range(HASH_TRIES):
                    if hashed := await self._hash_both(at_least=await self._source_revision()):
                        found = hashed
                        break
        except CallError as error:
            found = Comparison(error=error.text)
        except TimeoutError:
            found = Comparison(error=TOO_SLOW)
        found = replace(found, number=number)
        await self._steps.take(Verb.COMPARED, *(getattr(found, n) for n in field_names(Comparison)))
        return found

    def _is_audit_due(self, within: float = 0.0) -> bool:
        return (
            self._audited != self._source.epoch
            and self._now() + within >= self._rests_until
            and self._replica.state.phase == Phase.FOLLOWING
        )

    async def await_audit(self) -> None:
        """Wait briefly for an audit that is due, so that nothing is added to a diverged copy."""
        if self._is_audit_due(RETRY_SECONDS) and self._awaited != self._source.epoch:
            self._awaited = self._source.epoch
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(self._attempt), QUICK_HASH_SECONDS)

    async def audit(self) -> None:
        """Compare at the copy's revision, if that is due. Raises DivergedError or CallError."""
        if not self._is_audit_due():
            return
        epoch = self._source.epoch
        try:
            await self._source_revision()  # HashKV is a local read
            epoch = self._source.epoch
            async with self._copier.compaction_lock:
                found = await self._hash_copied()
                if found is not None and found.problem:
                    # A compaction that the source is still carrying out can change its hash.
                    await asyncio.sleep(RETRY_SECONDS)
                    found = await self._hash_copied()
            if found is not None:
                if found.problem and not await self._are_empty(found.revision):
                    raise DivergedError(found.problem)
                self._audited = epoch
        finally:
            if self._audited != epoch:
                self._rests_until = max(self._rests_until, self._now() + RETRY_SECONDS)
            self._attempt.set_result(None)
            self._attempt = asyncio.Future()

    async def _are_empty(self, revision: int) -> bool:
        """Whether neither side has a key. etcd's hash then depends on its compaction's progress."""
        count = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, count_only=True)
        ours = self._replica.range(count)
        if ours is None or ours.count:
            return False
        return not (await self._source.request("KV/Range", count, pb.RangeResponse)).count

    async def _hash_copied(self) -> Comparison | None:
        replica = self._replica
        is_compacted = replica.revision == replica.compact_revision  # etcd 3.5 would refuse it
        return await self._hash_both(0 if is_compacted else replica.revision)

    async def _source_revision(self) -> int:
        return (await self._source.read()).revision

    async def _hash_both(self, revision: int = 0, at_least: int = 0) -> Comparison | None:
        """Return None if a compaction has interfered, or the source's member is behind."""
        began = self._now()
        try:
            theirs = await self._source.hash_kv(revision)
        except CallError as error:
            if error.text not in (COMPACTED.text, FUTURE_REV.text):
                raise
            return None
        self._rests_until = self._now() + AUDIT_REST * (self._now() - began)
        revision = revision or theirs.hash_revision or theirs.header.revision
        if revision < at_least:
            return None
        async with asyncio.timeout(CATCH_UP_SECONDS):
            await self._copier.reach(revision)
        if theirs.compact_revision > self._replica.compact_revision:
            await self._steps.take(Verb.COMPACT, theirs.compact_revision)
        ours = await self._hash(revision, theirs.compact_revision)
        return None if ours is None else Comparison(0, revision, theirs.hash, ours)

    async def _hash(self, revision: int, compact_revision: int) -> int | None:
        """Return the copy's hash, or None if it was not compacted at `compact_revision`."""
        if max(self._replica.compact_revision, 0) != max(compact_revision, 0):
            return None
        with closing(self._replica.reader.hash_kv(revision)) as scan:
            try:
                while not scan.step():
                    await asyncio.sleep(0)
            except EtcdError:
                return None
        return scan.hash if max(scan.compact_revision, 0) == max(compact_revision, 0) else None
