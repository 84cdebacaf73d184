"""Brings the source's keys, leases, users and compactions into this cluster.

Keys come from a snapshot and then from a watch. The rest sends no events, and is polled.
Every method raises CallError if the source fails, and can then be called again.
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Final

from trouped.actors.mirror.snapshot import History, downloaded, may_have_v2_keys
from trouped.actors.mirror.steps import Steps
from trouped.actors.source.client import Source
from trouped.actors.source.connection import CALL_SECONDS, PROBE_KEY, DivergedError, SourceError
from trouped.actors.source.replica import Replica
from trouped.actors.source.users import SourceUsers
from trouped.actors.source.verification import check_cluster, overtaken, sampled_answer
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.auth.state import FRESH, USERS_AND_ROLES
from trouped.kv.errors import COMPACTED, Code
from trouped.kv.migration.state import Phase, Verb
from trouped.kv.replay import Event, EventKind, Revisions, encode_revisions
from trouped.kv.store import Row, row_id
from trouped.net.client.calls import BUFFER_BYTES, Responses, parse
from trouped.net.client.errors import CallError
from trouped.policy.migration.changes import (
    BATCH_BYTES,
    END_ALL_TOKENS,
    auth_events,
    batches,
    possibly_new_leases,
    rows_of,
)
from trouped.policy.migration.identity import is_same_answer, samples
from trouped.storage.bolt.load import read_auth
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import decode_leases
from trouped.storage.bolt.v2 import has_v2_keys

SPOOL_BYTES: Final = 128 << 20
"""How much of the watch is buffered during the copy, so that no compaction can overtake it."""
LEASES_AT_ONCE: Final = 256
LEASES_PER_POLL: Final = 16
"""How many known leases each poll asks about, in turn, to find one that was granted again."""
NEXT_REVISION_SECONDS: Final = 30.0
EVENTS_AT_ONCE: Final = 8192
GONE_TTL: Final = 5
"""The TTL recorded for a lease that the source has already revoked, while its keys remain here."""
SILENCE_SECONDS: Final = 5
"""How long the watch may be silent while the source is ahead, before it is opened again."""
V2_KEYS: Final = (
    "the source has v2 keys, which a live migration would lose; move it with `troupectl snapshot "
    "save` and `troupectl snapshot restore` instead, or delete those keys"
)
_ID: Final = attrgetter("id")


class _OversizedError(CallError):
    """The watch has ended, because a response was too large."""


async def _in_steps[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let the event loop run after every LEASES_AT_ONCE of them."""
    for count, item in enumerate(items, 1):
        yield item
        if count % LEASES_AT_ONCE == 0:
            await asyncio.sleep(0)


class Copier:
    """The mirror's operations on the source's data."""

    def __init__(
        self,
        source: Source,
        users: SourceUsers,
        replica: Replica,
        steps: Steps,
        file: Path,
        response_bytes_max: int,
    ) -> None:
        """Snapshots of the source are stored in `file` while they are read.

        Watch responses that exceed `response_bytes_max` are requested in fragments.
        """
        self._source = source
        self._users = users
        self._replica = replica
        self._steps = steps
        self._file = file
        self._response_bytes_max = response_bytes_max
        self._unfinished: list[Row] = []  # of a revision that the next fragment may continue
        self._silence_seconds_max = SILENCE_SECONDS
        self._has_v2_keys = False  # as the last snapshot has shown
        self._leases_lock = asyncio.Lock()
        self._unchecked_leases: list[int] = []
        self._replayed_leases: set[int] = set()  # those that a replay asked about during a poll
        self._users_lock = asyncio.Lock()
        self.compaction_lock = asyncio.Lock()
        """While this is held, the copy does not repeat the source's compactions."""

    # --- keys -------------------------------------------------------------------------------------

    async def tail_keys(self, before_replay: Callable[[], Awaitable[None]]) -> None:
        """Copy the source if that is not done yet, and then replay its revisions forever.

        etcd sends a watcher that is behind up to 1,000 revisions in one response. Its time to split
        one is quadratic in the number of events, so fragments are only the second choice.
        """
        try:
            await self._tail_keys(before_replay, in_fragments=False)
        except _OversizedError:
            await self._tail_keys(before_replay, in_fragments=True)

    async def _tail_keys(
        self, before_replay: Callable[[], Awaitable[None]], *, in_fragments: bool
    ) -> None:
        replica, self._unfinished = self._replica, []
        if replica.refresh().phase == Phase.COPYING:
            if self._has_v2_keys:  # downloading it again and again would load the source
                raise SourceError(f"{V2_KEYS} and restart this cluster")
            await self._source.check_addresses()
        start = await self._source.read(needs_history=False)  # the watch is confirmed instead
        is_copied = replica.refresh().phase != Phase.COPYING
        after = replica.revision if is_copied else start.revision
        limit = BUFFER_BYTES if is_copied else SPOOL_BYTES
        watch = await self._watch(after + 1, b"\0", limit, in_fragments=in_fragments)
        with closing(watch):
            if not in_fragments:
                watch.limit_messages(self._response_bytes_max)
            await self._source.confirm(watch)
            if not is_copied:
                await self._copy(start, watch)
            try:
                if is_copied and self._source.has_compacted_ours:
                    await self._replay_compacted(watch)
                await self._replay_watch(watch, before_replay)
            finally:
                self._source.distrust()  # the next watch must continue what this one has added

    async def _replay_compacted(self, watch: Responses) -> None:
        """Replay a watch's first rows, which begin with the source's compact revision."""
        rows: list[Row] = []
        try:
            async with asyncio.timeout(NEXT_REVISION_SECONDS):
                while not rows:
                    rows = await self._next_rows(watch)
        except TimeoutError:  # the revision had only deletions, and the source has dropped them
            raise SourceError(overtaken(self._replica.revision)) from None
        await check_next_revision(self._source, self._replica, rows)
        for batch in batches(rows, whole_revisions=True):
            await self._source.confirm(watch)
            await self._replay(batch)
        self._source.distrust()  # the histories can be compared again

    async def _replay_watch(
        self, watch: Responses, before_replay: Callable[[], Awaitable[None]]
    ) -> None:
        source = self._source
        verifications = source.verifications
        while True:
            for rows in batches(await self._next_rows(watch), whole_revisions=True):
                await source.confirm(watch)  # this may make an audit due
                await before_replay()
                await source.confirm(watch)
                await self._replay(rows)
                if source.verifications != verifications:
                    # Behind a proxy, the rows may be from the cluster before the one just verified.
                    source.distrust()
                    await source.confirm(watch)
                    verifications = source.verifications

    async def _watch(
        self, start: int, range_end: bytes, limit: int, *, in_fragments: bool = False
    ) -> Responses:
        create = pb.WatchCreateRequest(
            key=PROBE_KEY, range_end=range_end, start_revision=start, fragment=in_fragments
        )
        request = pb.WatchRequest(create_request=create)
        return await self._source.open("Watch/Watch", request, limit, needs_history=False)

    async def _copy(self, start: pb.ResponseHeader, watch: Responses) -> None:
        """Load a snapshot in place of any partial copy, which may be of another cluster."""
        async with downloaded(self._source, self._file) as file:
            await self._source.confirm(watch)  # both must come from one server
            self._refuse_v2_keys(file)
            await self._steps.take(Verb.BEGIN_COPY, start.cluster_id)
            await self._replace_users(file)  # first, so that the keys are never unprotected
            await self._replace_leases(file)
            history = History(file)
            for rows in batches(history.rows(), whole_revisions=False):
                await self._steps.take(Verb.COPY, rows)
        if history.revision < start.revision:
            raise SourceError("the source's snapshot came from a member that lags")
        watch.limit_unread(BUFFER_BYTES)
        await self._steps.take(
            Verb.END_COPY, history.revision, history.compact_revision, history.blanks
        )

    def _refuse_v2_keys(self, file: BoltFile) -> None:
        self._has_v2_keys = has_v2_keys(file)
        if self._has_v2_keys:
            raise SourceError(V2_KEYS)

    async def check_v2_keys(self) -> None:
        """Raise SourceError if the source has gained v2 keys. Only trouped's snapshots show any."""
        if await may_have_v2_keys(self._source):
            async with self._users_lock, downloaded(self._source, self._file) as file:
                self._refuse_v2_keys(file)

    async def _next_response(self, watch: Responses) -> bytes | None:
        """Return a watch's next response, or raise SourceError if the watch seems to be dead.

        etcd's proxy does not report if it fails to resume a watch. The source may also just be slow
        to build a large response, so each further attempt waits twice as long.
        """
        silent_seconds = 0
        while silent_seconds < self._silence_seconds_max:
            is_ahead = self._source.revision > self._replica.revision
            if not is_ahead:
                self._silence_seconds_max = SILENCE_SECONDS
            received_bytes = watch.received_bytes
            with suppress(TimeoutError):
                return await asyncio.wait_for(watch.next(), 1)
            is_silent = is_ahead and watch.received_bytes == received_bytes
            silent_seconds = silent_seconds + 1 if is_silent else 0
        self._silence_seconds_max *= 2
        raise SourceError(f"the source is ahead, but its watch was silent for {silent_seconds} s")

    async def _next_rows(self, watch: Responses) -> list[Row]:
        """Wait for a watch response, and return its whole revisions and those behind it."""
        rows, size = self._unfinished, 0
        is_cut = bool(rows)
        while not size or (len(watch) and size < BATCH_BYTES):
            try:
                data = await self._next_response(watch)
            except CallError as error:
                if error.code == Code.RESOURCE_EXHAUSTED:
                    raise _OversizedError(error.text, error.code) from None
                raise
            response = parse(pb.WatchResponse, data)
            state = self._replica.state
            check_cluster(state, response.header.cluster_id or state.source_id)
            if size and rows and (response.compact_revision or response.canceled):
                watch.on_end(Code.UNAVAILABLE, "the source cancelled the watch")
                break
            # A trouped source that is short of memory gives a reason, and still has the revisions.
            if (
                response.compact_revision > self._replica.revision + 1
                and not response.cancel_reason
            ):
                raise SourceError(overtaken(self._replica.revision))
            if response.canceled or response.compact_revision:
                reason = response.cancel_reason or COMPACTED.text
                raise SourceError(f"the source cancelled the watch: {reason}")
            if response.events:
                last = rows[-1].id if is_cut else 0
                rows += rows_of(response.events, self._replica.revision, last)
                is_cut = response.fragment and bool(rows)
            size += len(data or b"") + 1
        whole = bisect_left(rows, row_id(rows[-1].revision), key=_ID) if is_cut else len(rows)
        self._unfinished = rows[whole:]
        return rows[:whole]

    async def _replay(self, rows: list[Row]) -> None:
        replica = self._replica
        with replica.reader.view() as view:
            leases = possibly_new_leases(rows, lambda one: view.lease_key(one, b""))
        ttls = await self._granted_ttls(leases)
        self._replayed_leases |= leases
        after = replica.revision
        events = [(after, EventKind.LEASE_GRANTED, one, ttls[one] or GONE_TTL) for one in leases]
        await self._steps.take(Verb.REPLAY, encode_revisions(Revisions(after, rows, events)))

    async def reach(self, revision: int) -> None:
        """Wait until `tail_keys` has replayed a revision."""
        await self._replica.until(lambda: self._replica.revision >= revision)

    async def sync_compaction(self) -> None:
        """Compact as far as the source has. A watch from a compacted revision tells how far."""
        oldest = max(1, self._replica.compact_revision)
        try:
            await self._source.read(at=oldest)
            return
        except CallError as error:
            if error.text != COMPACTED.text:
                raise
        with closing(await self._watch(oldest, b"", BUFFER_BYTES)) as watch:
            revision = 0
            while not revision:
                data = await asyncio.wait_for(watch.next(), CALL_SECONDS)
                response = parse(pb.WatchResponse, data)
                revision = response.compact_revision
            await self._source.confirm(watch)
        async with self.compaction_lock:
            if revision <= self._replica.revision:
                await self._steps.take(Verb.COMPACT, revision)

    # --- leases -----------------------------------------------------------------------------------

    async def _known_ttls(self) -> dict[int, int]:
        leases = chain.from_iterable(self._replica.reader.lease_pages())
        return {lease.id: lease.ttl async for lease in _in_steps(leases)}

    async def _replace_leases(self, file: BoltFile) -> None:
        known = _in_steps(await self._known_ttls())
        events: list[Event] = [(0, EventKind.LEASE_REVOKED, one, 0) async for one in known]
        leases = _in_steps(decode_leases(file))
        events += [(0, EventKind.LEASE_GRANTED, one.id, one.ttl) async for one in leases]
        await self._update(events)

    async def sync_leases(self, *, checks_ttls: bool = False) -> None:
        """Grant and revoke leases as the source has.

        A known lease id may have been granted again with another TTL. Each call asks about a few
        of them, or with `checks_ttls` about all.
        """
        async with self._leases_lock:
            self._replayed_leases.clear()
            known = await self._known_ttls()
            # LeaseLeases is a local read, so its member must first have served a linearizable one.
            fresh = await self._source.read()
            listed = await self._source.local_read(
                fresh, "Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse
            )
            ids = {lease.ID async for lease in _in_steps(listed.leases)}
            due = ids if checks_ttls else (ids - known.keys()) | self._next_to_check(ids)
            ttls = await self._granted_ttls(due)
            events: list[Event] = [
                (0, EventKind.LEASE_REVOKED, one, 0) async for one in _in_steps(known.keys() - ids)
            ]
            async for lease_id, ttl in _in_steps(ttls.items()):
                if ttl and ttl != known.get(lease_id) and lease_id not in self._replayed_leases:
                    events.append((0, EventKind.LEASE_GRANTED, lease_id, ttl))
            await self._update(events)

    def _next_to_check(self, lease_ids: set[int]) -> set[int]:
        waiting = list(lease_ids.intersection(self._unchecked_leases) or lease_ids)
        self._unchecked_leases = waiting[LEASES_PER_POLL:]
        return set(waiting[:LEASES_PER_POLL])

    async def _granted_ttls(self, lease_ids: Iterable[int]) -> dict[int, int]:
        """Return the TTL with which each lease was granted; 0 for one that has been revoked."""
        ask = partial(self._source.request, "Lease/LeaseTimeToLive", needs_history=False)
        kind = pb.LeaseTimeToLiveResponse
        ids = list(lease_ids)
        ttls: dict[int, int] = {}
        for first in range(0, len(ids), LEASES_AT_ONCE):
            some = ids[first : first + LEASES_AT_ONCE]
            requests = (pb.LeaseTimeToLiveRequest(ID=one) for one in some)
            found = await asyncio.gather(*(ask(request, kind) for request in requests))
            ttls |= {one: answer.grantedTTL for one, answer in zip(some, found, strict=True)}
        return ttls

    async def _update(self, events: list[Event]) -> None:
        for first in range(0, len(events), EVENTS_AT_ONCE):
            await self._steps.take(Verb.UPDATE, events[first : first + EVENTS_AT_ONCE])

    # --- users ------------------------------------------------------------------------------------

    async def poll_users(self) -> None:
        """Copy users and roles if the source is known to have changed them."""
        await self._copy_users_up_to(await self._users.poll())

    async def sync_users(self) -> None:
        """Copy the source's present users and roles."""
        await self._copy_users_up_to(await self._users.ask(await self._source.position()))

    async def _copy_users_up_to(self, wanted: int) -> None:
        """Download a snapshot if necessary, because only that has the password hashes."""
        async with self._users_lock:
            if wanted > self._replica.auth:
                async with downloaded(self._source, self._file) as file:
                    await self._copy_users(file)
                if wanted > self._replica.auth:
                    raise SourceError("the source's snapshot came from a member that lags")

    async def _copy_users(self, file: BoltFile) -> None:
        packed, rows = read_auth(file)
        if packed > self._replica.auth:
            with self._replica.reader.view() as view:
                events = auth_events(view.auth_rows(USERS_AND_ROLES), rows, packed)
            await self._steps.take(Verb.UPDATE, events)

    async def _replace_users(self, file: BoltFile) -> None:
        """Copy users whatever their auth revision, which says nothing across clusters."""
        packed, rows = read_auth(file)
        if max(packed, self._replica.auth) > FRESH:
            with self._replica.reader.view() as view:
                events = auth_events(view.auth_rows(USERS_AND_ROLES), rows, max(packed, FRESH))
            await self._steps.take(Verb.UPDATE, [END_ALL_TOKENS, *events])


async def check_next_revision(source: Source, replica: Replica, rows: Sequence[Row]) -> None:
    """Raise DivergedError unless the first rows of a watch continue the copy. Raises CallError.

    This verifies a source that has compacted to the revision just after the copy's.
    The two then have no revision in common to compare, but a watch still delivers the missing one.
    The copy with that revision's rows must look like the source at that revision.
    """
    revision = replica.revision
    changes = [row for row in rows if row.revision == revision + 1]
    count = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, count_only=True)
    with replica.reader.view() as view:
        keys = pb.RangeResponse.FromString(view.range(count)).count
        sampled = {read.key for read in samples(view.changed_key, revision, revision)}
    keys += sum((row.version == 1) - (row.version == 0) for row in changes)

    async def read_next(read: pb.RangeRequest) -> pb.RangeResponse:
        read.revision = revision + 1
        return await source.request("KV/Range", read, pb.RangeResponse, needs_history=False)

    # Older versions of etcd drop the deletions of the revision to which they compact.
    if not changes or (await read_next(count)).count != keys:
        raise DivergedError(
            f"the source has compacted part of revision {revision + 1}, or has another history"
        )
    for key in sorted(sampled.difference(row.key for row in changes)):
        read = pb.RangeRequest(key=key, revision=revision)
        ours = sampled_answer(replica, read)
        if ours is not None and not is_same_answer(ours, await read_next(read)):
            raise DivergedError(f"the source's revision {revision} is not the one copied")
