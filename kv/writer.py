"""Buffers changes to keys and writes them in bulk to the history table (one row per change).

A put without options such as `prev_kv` returns only its revision, so it needs no database read and
is just appended to a list of pending changes. The list is written before the next read or at the
end of the transaction. One query then looks up the previous versions of all the listed keys,
instead of one query per put.

Invariants:

- The row ids of pending changes ascend.
- All pending changes are written to the store before anything is read through the writer.
- The writer keeps a running CRC of all history rows, which must be the same on every member. The
  CRC therefore omits each row's pointer to the key's previous row, because that pointer depends on
  how much compacted history this member has deleted. The CRC is extended row by row, so it does not
  depend on how a member grouped Raft entries into transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, TypeAlias
from zlib import crc32

from trouped.kv.counts import Counts
from trouped.kv.errors import RevisionOverflowError
from trouped.kv.store import KV, REVISION_MAX, SUB_BITS, SUB_MAX, HistoryRow, Latest, Store

Change: TypeAlias = tuple[int, bytes, bytes | None, int]
"""A buffered change: (history row id, key, value, lease). A value of None is a delete."""

NO_ROW: Final[Latest] = (0, 0, 0, 0)
_HEAD: Final = Struct(">qqqqi")
_HASHED = _HEAD.pack


class HistoryWriter:
    """Buffers the puts and deletes of the open transaction, and writes them to the store in bulk.

    It also implements kv.store.Reads. Each read first writes the buffered changes, and so sees
    them.
    """

    __slots__ = (
        *("_base", "_note_progress", "_store", "_sub", "_user"),
        *("attached", "changes", "counts", "hash"),
    )

    def __init__(
        self,
        store: Store,
        rolling_hash: int,
        counts: Counts | None = None,
        note_progress: Callable[[], None] | None = None,
    ) -> None:
        """Create a writer whose running hash of the history continues from `rolling_hash`.

        `note_progress()` is called before each read of a key range, to tell the watchdog that the
        applier actor is not stuck. This matters because one nested txn can hold 100,000 ranges.
        Every member must apply that txn, and applies it again after a restart, so a watchdog that
        mistook it for a hang would put the whole cluster into a crash loop.
        """
        self._note_progress = note_progress or (lambda: None)
        self.counts = counts or Counts()
        self._store = store
        self._base = 0
        self._sub = 0
        self._user = ""
        self.hash = rolling_hash
        self.changes: list[Change] = []
        self.attached: dict[int, set[str]] = {}
        """Maps each lease to the users who have pending puts with that lease."""

    # --- one request that may change several keys -------------------------------------------------

    def start(self, revision: int, user: str = "") -> None:
        """Begin a request of `user`. Its changes get the revision `revision + 1`."""
        if revision >= REVISION_MAX:
            raise RevisionOverflowError(f"revision {revision} is the last one")
        self._base = revision
        self._sub = 0
        self._user = user

    @property
    def revision(self) -> int:
        """The store's revision, including this request's changes so far."""
        return self._base + 1 if self._sub else self._base

    @property
    def next_revision(self) -> int:
        """The revision assigned to this request's changes."""
        return self._base + 1

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Buffer a put."""
        if lease:
            self.attached.setdefault(lease, set()).add(self._user)
        self._append(key, value, lease)

    def delete(self, key: bytes) -> None:
        """Buffer the deletion of an existing key."""
        self._append(key, None, 0)

    def _append(self, key: bytes, value: bytes | None, lease: int) -> None:
        if self._sub > SUB_MAX:
            raise RevisionOverflowError(f"more than {SUB_MAX + 1} changes in one revision")
        self.changes.append((self._base + 1 << SUB_BITS | self._sub, key, value, lease))
        self._sub += 1

    # --- kv.store.Reads ---------------------------------------------------------------------------

    def get(self, key: bytes, revision: int = 0) -> KV | None:
        """Implement `Reads.get`."""
        self.sync()
        return self._store.get(key, revision)

    def scan(
        self, key: bytes, end: bytes | None, revision: int = 0, limit: int = 0
    ) -> Sequence[KV]:
        """Implement `Reads.scan`."""
        self._note_progress()
        self.sync()
        return self._store.scan(key, end, revision, limit)

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        """Implement `Reads.count`."""
        self._note_progress()
        self.sync()
        return self._store.count(key, end, revision)

    def has_lease(self, lease: int) -> bool:
        """Return whether a put may use this lease id: the lease exists, or the id is 0."""
        return not lease or self._store.lease(lease) is not None

    # --- towards the store ------------------------------------------------------------------------

    def sync(self) -> None:
        """Write the pending changes into the store's transaction. This is not a disk sync."""
        if not self.changes:
            return
        changes, self.changes = self.changes, []
        self.attached.clear()
        latest = self._store.latest({change[1] for change in changes})
        get = latest.get
        history: list[HistoryRow] = []
        add = history.append
        hashed: list[bytes] = []
        deleted = deleted_bytes = 0
        for row, key, value, lease in changes:
            previous, create_revision, version, _ = get(key, NO_ROW)
            if value is None:
                create_revision = version = 0
                value = b""
                deleted += 1
                deleted_bytes += len(key)
            elif version:
                version += 1
            else:
                create_revision, version = row >> SUB_BITS, 1
            latest[key] = (row, create_revision, version, lease)
            add((row, key, previous, create_revision, version, lease, value))
            hashed += (_HASHED(row, create_revision, version, lease, len(key)), key, value)
        data = b"".join(hashed)
        self.hash = crc32(data, self.hash)
        self.counts.puts += len(changes) - deleted
        self.counts.put_bytes += len(data) - _HEAD.size * len(changes) - deleted_bytes
        self._store.write(history, latest)

    def write_recorded(self, history: list[HistoryRow], latest: dict[bytes, Latest]) -> None:
        """Write complete rows from another store (replay.py). No change may be pending."""
        assert not self.changes
        hashed: list[bytes] = []
        for row, key, _, create_revision, version, lease, value in history:
            hashed += (_HASHED(row, create_revision, version, lease, len(key)), key, value)
        self.hash = crc32(b"".join(hashed), self.hash)
        self._store.write(history, latest)
