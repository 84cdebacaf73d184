"""Imports a backup file, written by trouped or etcd, into a database.

Keys keep their revisions and their uncompacted history, so watches and reads at old revisions still
work. The old cluster's members, Raft indexes and versions are not imported.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import chain
from typing import Final
from zlib import crc32

from trouped.environment import env
from trouped.etcdpb.auth_pb2 import Role, User
from trouped.kv.auth.state import ROLE_ROW, USER_ROW
from trouped.kv.store import NO_ROW, SUB_BITS, HistoryRow, Progress
from trouped.storage.bolt.pages import LEAF, BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import (
    AUTH,
    AUTH_ENABLED,
    AUTH_REVISION,
    AUTH_ROLES,
    AUTH_USERS,
    COUNTER_MAX,
    KEY,
    META,
    Change,
    Entry,
    compact_revision,
    decode_alarms,
    decode_auth,
    decode_changes,
    decode_leases,
)
from trouped.storage.bolt.v2 import load_v2
from trouped.storage.db.bump import RESTORED_REVISION_MAX, bump_revision
from trouped.storage.db.page_size import Lengths
from trouped.storage.db.store import SqliteStore

type Replay = Callable[[SqliteStore, Progress], None]

_SAMPLE_LEAVES: Final = 128
_BATCH_BYTES: Final = 9 << 17  # `bytes.join` releases the GIL from 1 MiB on
_ROW_BYTES: Final = 100  # minimum memory overhead of a row, in addition to its data


def check(file: BoltFile) -> None:
    """Raise BoltError if the file lacks the buckets of an etcd backup."""
    for name in (KEY, META):
        if name not in file.buckets:
            raise BoltError(f"not a snapshot of etcd: it has no bucket {name.decode()!r}")


def sample_lengths(file: BoltFile) -> list[Lengths]:
    """Return the lengths of some of the history's rows, to choose a page size. Raises BoltError.

    Each row counts as its key's newest, because finding out would take a pass over the file.
    """
    changes = decode_changes(file.sample(KEY, _SAMPLE_LEAVES))
    return [(len(key), len(value), True) for _, key, _, _, _, value in changes if key]


def load(
    file: BoltFile,
    store: SqliteStore,
    bump: int = 0,
    after_batch: Callable[[int], object] = lambda done: None,
    replay: Replay | None = None,
) -> Progress:
    """Import a backup that passed `check` into an empty store. Raises BoltError.

    Returns a Progress with the imported revision, compact revision and hash. `bump` is passed to
    `bump_revision`. `after_batch(done)` is called after each megabyte, with the bytes imported so
    far. `replay(store, progress)` may add later changes before the revision is raised.
    """
    progress = Progress(compact_revision=compact_revision(file))
    progress.revision = max(1, progress.compact_revision)
    blanks: list[int] = []
    last_row, done = -1, 0
    with env.executor("load") as pool:  # decoding needs the GIL, so a thread for it gains nothing
        for batch in _batches(file):
            changes = list(decode_changes(batch, last_row))
            hashing = pool.submit(_hash, batch, progress.hash)
            _write(store, changes, blanks)
            progress.hash, size = hashing.result()
            last_row, *_ = changes[-1]
            progress.revision = max(progress.revision, last_row >> SUB_BITS)
            done += size
            after_batch(done)
    _load_auth(file, store)
    for lease in decode_leases(file):  # it may have been renewed since its checkpoint
        store.save_lease(replace(lease, remaining_ttl=0))
    store.save_alarms(set(decode_alarms(file)))
    load_v2(file, store)
    if replay is not None:
        replay(store, progress)
    if progress.revision + bump > RESTORED_REVISION_MAX:
        room = RESTORED_REVISION_MAX - progress.revision
        raise BoltError(
            f"revision {progress.revision + bump} is beyond what trouped can count to: a restored "
            f"cluster starts at {RESTORED_REVISION_MAX} at most"
            + (f". Set --bump-revision to {room} or less" if room >= 0 else "")
        )
    store.add_blanks(blanks)
    if bump:
        bump_revision(store, progress, bump)
    return progress


def _load_auth(file: BoltFile, store: SqliteStore) -> None:
    packed, rows = read_auth(file)
    for name, row in rows.items():
        store.save_auth(name, row)
    store.save_auth_state(packed)


def read_auth(file: BoltFile) -> tuple[int, dict[str, bytes]]:
    """Return a backup's `AuthState.packed`, and its rows of users and roles. Raises BoltError."""
    rows = {}
    for bucket, prefix, kind in ((AUTH_ROLES, ROLE_ROW, Role), (AUTH_USERS, USER_ROW, User)):
        for entry in file.entries(bucket):
            name, row = decode_auth(kind, entry)
            rows[prefix + name] = row
    state = dict(file.entries(AUTH))
    revision = int.from_bytes(state.get(AUTH_REVISION, b"\1"))
    if revision > COUNTER_MAX:
        raise BoltError("snapshot file corrupted: the auth revision is out of range")
    return 2 * revision + (state.get(AUTH_ENABLED) == b"\1"), rows


def _batches(file: BoltFile) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size = 0
    for entry in file.entries(KEY):
        batch.append(entry)
        size += len(entry[1]) + _ROW_BYTES
        if size >= _BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _hash(batch: list[Entry], previous: int) -> tuple[int, int]:
    """Return the rolling hash after a batch, and the batch's size in the file."""
    data = b"".join(chain.from_iterable(batch))
    return crc32(data, previous), len(data) + LEAF.size * len(batch)


def _write(store: SqliteStore, changes: list[Change], blanks: list[int]) -> None:
    """Append changes to the history, and add the blanks among them to `blanks`."""
    # Unlike a set, a list keeps runs of ascending keys, which the store then sorts much faster.
    latest = store.latest([key for _, key, _, _, _, _ in changes])
    history: list[HistoryRow] = []
    for row, key, create_revision, version, lease, value in changes:
        if not key:
            blanks.append(row >> SUB_BITS)
            continue
        previous, _, _, _ = latest.get(key, NO_ROW)
        latest[key] = (row, create_revision, version, lease)
        history.append(HistoryRow(row, key, previous, create_revision, version, lease, value))
    store.write(history, latest)
