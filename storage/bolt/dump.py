"""Exports trouped's SQLite database to a bbolt backup file that etcd and its tools can read.

The database is read in one transaction, so the backup is a point-in-time copy. Rows are streamed to
the file as they are read.

The backup omits the members, the Raft indexes and the cluster version, which a restore replaces.

trouped deletes compacted history in the background, so the backup may still contain some. The
backup therefore marks the last compaction as scheduled but not finished, which makes etcd delete
that history when it starts from the backup.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgpack

from trouped.kv.auth.state import FRESH, ROLE_ROW, USER_ROW
from trouped.storage.bolt.records import (
    ALARM,
    AUTH,
    AUTH_ENABLED,
    AUTH_REVISION,
    AUTH_ROLES,
    AUTH_USERS,
    KEY,
    LEASE,
    META,
    SCHEDULED_COMPACT,
    STORAGE_VERSION,
    Entry,
    encode_alarm,
    encode_change,
    encode_lease,
    revision_key,
)
from trouped.storage.bolt.writer import write
from trouped.storage.db.database import open_current
from trouped.storage.db.leases import load_leases
from trouped.storage.db.queries import Queries
from trouped.storage.db.schema import BLANKS
from trouped.storage.db.store import AUTH as STATE
from trouped.storage.db.store import load_alarms, load_auth_rows, meta
from trouped.storage.db.zero_tails import VALUE
from trouped.storage.fs.quarantine import recording_damage

SCHEMA_VERSION: Final = b"3.6.0"
"""The backup's storage version: the oldest that exists, and the same schema as etcd 3.7's.

etcd 3.6 refuses to start from a file of version 3.7. Earlier releases ignore the version.
"""
_CACHE_KIB: Final = 2048  # nearly every page is read once
_POSITION: Final = "SELECT revision, applied_index FROM progress"
_CHANGES: Final = (
    f"SELECT id, key, create_revision, version, lease, {VALUE} FROM history h ORDER BY id"
)


def dump(directory: Path, file: BinaryIO) -> tuple[int, int]:
    """Write a backup of the current database, and return its revision and applied index.

    `file` must be empty and also readable. Damage to the database is recorded and raised.
    """
    with recording_damage(directory):
        return _dump(directory, file)


def _dump(directory: Path, file: BinaryIO) -> tuple[int, int]:
    _, connection = open_current(directory)
    connection.pragma("cache_size", -_CACHE_KIB)
    try:
        connection.execute("BEGIN")
        reached: tuple[int, int] = connection.execute(_POSITION).get  # the transaction begins here
        write(file, _buckets(Queries(connection)))
        connection.execute("COMMIT")
    finally:
        connection.close()
    return reached


def _buckets(queries: Queries) -> Iterator[tuple[bytes, Iterable[Entry]]]:
    """Yield (name, entries) for each bucket, sorted by name."""
    statement = "SELECT compact_revision FROM progress"
    compact: int = queries.execute(statement).get
    yield ALARM, sorted(encode_alarm(*alarm) for alarm in load_alarms(queries))
    yield from _auth(queries)
    yield KEY, _history(queries)
    yield LEASE, sorted(map(encode_lease, load_leases(queries)))
    scheduled = [(SCHEDULED_COMPACT, revision_key(compact))] if compact >= 0 else []
    yield META, [*scheduled, (STORAGE_VERSION, SCHEMA_VERSION)]


def _auth(queries: Queries) -> Iterator[tuple[bytes, list[Entry]]]:
    packed = meta(queries, STATE, FRESH)
    enabled = [(AUTH_ENABLED, b"\1")] if packed & 1 else []
    yield AUTH, [*enabled, (AUTH_REVISION, (packed >> 1).to_bytes(8))]
    for bucket, prefix in ((AUTH_ROLES, ROLE_ROW), (AUTH_USERS, USER_ROW)):
        rows = load_auth_rows(queries, prefix)
        yield bucket, sorted((name[len(prefix) :].encode(), row) for name, row in rows.items())


def _history(queries: Queries) -> Iterator[Entry]:
    changes = map(encode_change, queries.execute(_CHANGES))
    blanks = [(revision_key(revision), b"") for revision in _meta_list(queries, BLANKS)]
    return merge(changes, blanks) if blanks else changes


def _meta_list(queries: Queries, name: str) -> list[Any]:
    found = queries.execute("SELECT value FROM meta WHERE name = ?", (name,)).fetchall()
    return msgpack.unpackb(found[0][0]) if found else []
