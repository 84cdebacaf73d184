"""Exports trouped's SQLite database to a bbolt backup file that etcd and its tools can read.

The database is read in one transaction, so the backup is a point-in-time copy. Rows are streamed as
they are read.

The backup omits the members, the Raft indexes and the cluster version, which a restore replaces.

trouped deletes compacted history in the background, so the backup may still contain some. The
backup therefore marks the last compaction as scheduled but not finished, which makes etcd delete
that history when it starts from the backup.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from heapq import merge
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from trouped.kv.auth.state import FRESH, ROLE_ROW, USER_ROW
from trouped.kv.store import row_id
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
    change_lengths_sql,
    encode_alarm,
    encode_changes,
    encode_lease,
    revision_key,
)
from trouped.storage.bolt.v2 import v2_bucket
from trouped.storage.bolt.writer import BoltStream, Bucket
from trouped.storage.db.database import open_current
from trouped.storage.db.leases import load_leases
from trouped.storage.db.queries import Queries
from trouped.storage.db.schema import V2_EXISTS
from trouped.storage.db.store import AUTH as STATE
from trouped.storage.db.store import load_alarms, load_auth_rows, load_blanks, meta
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
_LENGTHS: Final = f"SELECT {change_lengths_sql()} FROM history WHERE id BETWEEN ? AND ? ORDER BY id"
_ROW_ID_MAX: Final = (1 << 63) - 1
_LEAVES: Final = 1024
_LEAF_BYTES_MAX: Final = 256 << 10
"""Each leaf costs time and memory, so leaves grow up to this size to keep their number at _LEAVES.

etcd splits a large leaf when it first changes it.
"""


class Export(NamedTuple):
    """A backup that is being read from the database."""

    position: tuple[int, int]
    """The revision and the applied index."""
    size: int
    chunks: Iterator[bytes]

    @property
    def preamble(self) -> bytes:
        """The size and the revision, in 8 bytes each, which a gateway needs before the chunks."""
        revision, _ = self.position
        return self.size.to_bytes(8) + revision.to_bytes(8)


@contextmanager
def exporting(directory: Path) -> Iterator[Export]:
    """Hold a read transaction on the current database. Damage to it is recorded and raised."""
    with recording_damage(directory), closing(open_current(directory)[1]) as connection:
        connection.pragma("cache_size", -_CACHE_KIB)
        connection.execute("BEGIN")
        position = connection.execute(_POSITION).get  # the transaction begins here
        database_bytes = connection.pragma("page_count") * connection.pragma("page_size")
        leaf_bytes = min(_LEAF_BYTES_MAX, database_bytes // _LEAVES)
        stream = BoltStream(_buckets(Queries(connection)), leaf_bytes)
        with closing(stream.chunks()) as chunks:
            yield Export(position, stream.size, chunks)


def dump(directory: Path, file: BinaryIO) -> tuple[int, int]:
    """Write a backup of the current database, and return its revision and applied index."""
    with exporting(directory) as export:
        file.writelines(export.chunks)
        return export.position


def _buckets(queries: Queries) -> Iterator[Bucket]:
    """Yield the buckets, sorted by name."""
    statement = "SELECT compact_revision FROM progress"
    compact: int = queries.execute(statement).get
    yield Bucket.of(ALARM, sorted(encode_alarm(*alarm) for alarm in load_alarms(queries)))
    yield from _auth(queries)
    yield _history(queries)
    yield Bucket.of(LEASE, sorted(map(encode_lease, load_leases(queries))))
    scheduled = [(SCHEDULED_COMPACT, revision_key(compact))] if compact >= 0 else []
    yield Bucket.of(META, [*scheduled, (STORAGE_VERSION, SCHEMA_VERSION)])
    if queries.execute(V2_EXISTS).fetchall():
        yield v2_bucket(queries)


def _auth(queries: Queries) -> Iterator[Bucket]:
    packed = meta(queries, STATE, FRESH)
    enabled = [(AUTH_ENABLED, b"\1")] if packed & 1 else []
    yield Bucket.of(AUTH, [*enabled, (AUTH_REVISION, (packed >> 1).to_bytes(8))])
    for bucket, prefix in ((AUTH_ROLES, ROLE_ROW), (AUTH_USERS, USER_ROW)):
        rows = load_auth_rows(queries, prefix).items()
        yield Bucket.of(bucket, sorted((name[len(prefix) :].encode(), row) for name, row in rows))


def _history(queries: Queries) -> Bucket:
    blanks = sorted(load_blanks(queries))
    changes = encode_changes(queries.execute(_CHANGES))
    entries = merge(changes, [(revision_key(revision), b"") for revision in blanks])
    return Bucket(KEY, entries, _history_lengths(queries, blanks))


def _history_lengths(queries: Queries, blanks: list[int]) -> Iterator[tuple[int, int]]:
    start = 0
    for revision in blanks:
        yield from queries.execute(_LENGTHS, (start, row_id(revision) - 1))
        yield len(revision_key(revision)), 0
        start = row_id(revision)
    yield from queries.execute(_LENGTHS, (start, _ROW_ID_MAX))
