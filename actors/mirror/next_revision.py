"""Verifies a source that has compacted to the revision just after the copy's.

The two then have no revision in common to compare, but a watch still delivers the missing one.
The copy with that revision's rows must look like the source at that revision.
"""

from __future__ import annotations

from collections.abc import Sequence

from trouped.actors.source.client import Source
from trouped.actors.source.connection import DivergedError
from trouped.actors.source.replica import Replica
from trouped.actors.source.verification import sampled_answer
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.store import Row
from trouped.policy.migration.identity import is_same_answer, samples


async def check_next_revision(source: Source, replica: Replica, rows: Sequence[Row]) -> None:
    """Raise DivergedError unless the first rows of a watch continue the copy. Raises CallError."""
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
