"""Finds the origin (policy/origin/) with which a raft node starts.

A seed is derived from the data at the first start, and not written by the restore. It is therefore
the same whichever release restored a member, and from whichever backup of that data.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgpack

from trouped.actors.peering.joining import has_join_info, read_join_info
from trouped.actors.peering.origin_file import read_origin, write_origin
from trouped.kv.auth.state import USERS_AND_ROLES
from trouped.policy.origin.identity import EMPTY, UNKNOWN, Origin, Stage, restored
from trouped.storage.read.reader import Reader
from trouped.storage.wal.replay import Replay
from trouped.transport.local.context import ActorContext


def begin_origin(context: ActorContext) -> None:
    """Store the origin of a member whose Raft log is about to be created. Raises OSError."""
    data_dir, origin = context.data_dir, EMPTY
    if has_join_info(data_dir):
        offered = read_join_info(data_dir).origin
        origin = offered if offered.is_settled else UNKNOWN
    write_origin(data_dir, origin)


def recover_origin(
    context: ActorContext, replay: Replay, note_progress: Callable[[], None]
) -> Origin:
    """Return the stored origin, after bringing it in line with the Raft log. Raises OSError."""
    data_dir = context.data_dir
    origin = stored = read_origin(data_dir)
    last_term, _ = replay.end
    has_had_leader = last_term > 1
    if origin == UNKNOWN and not has_had_leader and not has_join_info(data_dir):
        database = data_dir / "member" / "db"
        origin = _of_restored(database, note_progress) if replay.snapshot.index else EMPTY
    # A release before 0.5 leaves the file as it is when it runs.
    if (origin.is_blank and has_had_leader) or (origin == EMPTY and context.config.unsafe_rejoin):
        origin = origin._replace(stage=Stage.OPEN)
    if origin != stored:
        write_origin(data_dir, origin)
    return origin


def _of_restored(database: Path, note_progress: Callable[[], None]) -> Origin:
    from trouped.storage.read.content_hash import content_hash  # imported late: needed once

    with closing(Reader(database)) as reader, reader.view() as view:
        keys = content_hash(database, note_progress), view.revision, view.compact_revision
        leases = sorted((one.id, one.ttl, one.remaining_ttl) for one in view.leases())
        users = view.auth, sorted(view.auth_rows(USERS_AND_ROLES).items())
        return restored(msgpack.packb((keys, leases, users, sorted(view.alarms()))))
