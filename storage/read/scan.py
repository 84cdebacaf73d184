"""Runs large range reads and hashes (*scans*) in steps, to keep the event loop responsive.

Each step takes about a millisecond. Rules:

1. Each scan takes its own connection from a pool of four. If none is free, it takes over the
   connection of the scan with the oldest transaction, so short scans do not wait for long ones. The
   preempted scan resumes when it gets another connection. Scans that must run in a single
   transaction cannot be preempted, and so may use at most half of the pool.
2. A scan reads all its keys at one revision, which is fixed when the scan starts.
3. A read transaction lasts at most two seconds, because the SQLite WAL cannot be reset while one is
   open. The scan then continues in a new transaction, and reads its original revision from the MVCC
   history. If that revision has been compacted meanwhile, a scan that asked for the newest revision
   starts over, unless it streams its response. Any other scan fails with "compacted".
4. When the SQLite WAL outgrows its size limit, all scans end their transactions and pause, so that
   the WAL can be reset (actors/shared/sqlite_wal_reset.py).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final
from zlib import crc32

import apsw

from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse
from trouped.kv.errors import AUTH_OLD_REVISION, COMPACTED, EtcdError
from trouped.kv.range import (
    add_kvs,
    arrange,
    check_revision,
    fetch_limit,
    has_filters,
    merged,
    range_bounds,
)
from trouped.kv.range import sort_key as order_of
from trouped.kv.store import KV
from trouped.raft.varint import varint
from trouped.storage.db.database import DatabaseError, no_descriptor_left, open_reader
from trouped.storage.db.queries import SLICE_KEYS, Queries, bindings, scan_statement

SECONDS_MAX: Final = 2.0
STEP_SECONDS: Final = 0.001
POOL_MAX: Final = 4
SHARE_SECONDS: Final = 0.1
"""The minimum time that a scan keeps its connection before it can be preempted."""
COUNT_KEYS: Final = 4000
RUN_KEYS: Final = 2000
RESTARTS_MAX: Final = 20
PIECE_ROWS: Final = 500
PIECE_BYTES: Final = 256 << 10

_PROGRESS: Final = (
    "SELECT applied_index, revision, compact_revision, "
    "(SELECT value FROM meta WHERE name = 'auth') FROM progress"
)


def never() -> bool:
    """Return False. As the default for the "must scans pause?" callback, it never pauses them."""
    return False


class ScanPool:
    """A pool of connections for scans, opened on demand.

    `rests()` returns whether all scans must pause so that the SQLite WAL can be reset.
    """

    def __init__(self, path: Path, rests: Callable[[], bool] = never) -> None:
        self._path = path
        self.rests = rests
        self._idle: list[apsw.Connection] = []
        self._lent = 0
        self.running: set[SlicedRead] = set()

    def take(self, *, whole: bool = False) -> apsw.Connection | None:
        """Lend a connection; return None if none is available or file descriptors have run out.

        `whole` means that the read cannot be preempted, and keeps the connection until it finishes.
        """
        if whole and self._lent >= POOL_MAX // 2:
            return None
        if self._lent == POOL_MAX and not self._preempt_oldest():
            return None
        if not self._idle:
            try:
                self.open_one()
            except DatabaseError:
                if not no_descriptor_left():
                    raise
                return None
        self._lent += 1
        return self._idle.pop()

    def _preempt_oldest(self) -> bool:
        preemptible = [scan for scan in self.running if not scan.whole]
        oldest = min(preemptible, key=lambda scan: scan.began, default=None)
        if oldest is None or time.monotonic() - oldest.began < SHARE_SECONDS:
            return False
        oldest.close()
        return True

    def open_one(self) -> None:
        """Open one more connection."""
        self._idle.append(open_reader(self._path))

    def give_back(self, connection: apsw.Connection) -> None:
        """Take a connection back; it must not be in a transaction."""
        assert connection.txn_state() == apsw.SQLITE_TXN_NONE, "a scan left its transaction open"
        self._lent -= 1
        self._idle.append(connection)

    def rest(self) -> None:
        """End the scans' read transactions that have been open too long, even in idle scans."""
        now = time.monotonic()
        for scan in self.running:
            scan.rest(now)

    def move(self, path: Path) -> None:
        """Switch to another database file; running scans continue there."""
        had_connections = bool(self._lent or self._idle)
        self.close()
        self._path = path
        if had_connections:
            self.open_one()

    def close(self) -> None:
        """Close all connections, including those of running scans."""
        for scan in list(self.running):
            scan.close()
        for connection in self._idle:
            connection.close()
        self._idle.clear()


class SlicedRead:
    """Base class for a long point-in-time read that runs in short steps.

    `revision` is the store's revision when the read started, which goes into the response header.
    `at` is the revision being read. The read may span several SQLite transactions;
    `compact_revision` and `applied_index` come from the current one.
    """

    restartable = True
    guarded = True  # reads keys, so a change of the auth state aborts it
    whole = False  # must be read in one transaction

    def __init__(self, pool: ScanPool, floor: int) -> None:
        self._pool = pool
        self._floor = floor
        self._connection: apsw.Connection | None = None
        self._queries: Queries
        self._cursor: apsw.Cursor | None = None
        self.began = 0.0
        self._in_transaction = False
        self._newest = True  # the open transaction is still the one the read began in
        self._steps: Iterator[None] | None = None
        self._restarts = 0
        self.auth: int | None = None  # the auth state under which the read was authorized
        self.revision = 0
        self.compact_revision = -1
        self.applied_index = 0
        self.at = 0

    def asked_revision(self) -> int:
        """Return the revision asked for, 0 for the newest."""
        raise NotImplementedError

    def work(self) -> Iterator[None]:
        """Perform the read from the start, yielding often."""
        raise NotImplementedError

    def read_at(self, asked: int) -> None:
        """Set the revision for further reads; 0 is the store's revision when the scan began.

        Raises EtcdError if the revision is compacted or in the future.
        """
        self.at = check_revision(asked, self.revision, self.compact_revision) or self.revision

    @property
    def _fresh(self) -> bool:
        return self._newest and self.at == self.revision

    # --- steps ------------------------------------------------------------------------------------

    def step(self) -> bool:
        """Work for about a millisecond; return True when done. Raises EtcdError."""
        now = time.monotonic()
        if not self._ready(now):
            return False
        if self._steps is None:
            self._steps = self.work()
        deadline = now + STEP_SECONDS
        for _ in self._steps:
            if time.monotonic() >= deadline:
                return False
        self.close()
        return True

    def rest(self, now: float) -> None:
        """End the read transaction if it has lasted too long or the SQLite WAL needs a reset.

        A later step starts a new transaction.
        """
        if self._in_transaction and (now - self.began >= SECONDS_MAX or self._pool.rests()):
            self._end()

    def close(self) -> None:
        """Return the connection to the pool. An unfinished read takes another at its next step."""
        if self._connection is not None:
            self._end()
            self._pool.running.discard(self)
            self._pool.give_back(self._connection)
            self._connection = None

    def _ready(self, now: float) -> bool:
        if self._connection is None:
            self._connection = self._pool.take(whole=self.whole)
            if self._connection is None:
                return False
            self._queries = Queries(self._connection)
            self._pool.running.add(self)
        self.rest(now)
        return self._in_transaction or (not self._pool.rests() and self._begin(now))

    def _begin(self, now: float) -> bool:
        assert self._connection is not None
        execute = self._queries.execute
        execute("BEGIN")
        self._in_transaction = True
        self.began = now
        ((applied_index, revision, compact_revision, auth),) = execute(_PROGRESS).fetchall()
        self.compact_revision = compact_revision
        self.applied_index = applied_index
        if auth != self.auth and auth & 1 and self.guarded:
            raise EtcdError(AUTH_OLD_REVISION)
        if self._steps is not None and compact_revision > self.at:
            self._restart()
        if self._steps is not None:
            self._newest = False
        elif applied_index < self._floor:
            self._end()
            return False
        else:
            self._newest = True
            self.revision = revision
            self.read_at(self.asked_revision())
        return True

    def _restart(self) -> None:
        """Restart the read. Raises EtcdError if it cannot restart or has done so too often."""
        if self.asked_revision() > 0 or not self.restartable or self._restarts == RESTARTS_MAX:
            raise EtcdError(COMPACTED)
        self._restarts += 1
        self._steps = None

    def _end(self) -> None:
        if self._cursor is not None:
            self._cursor.close(True)
            self._cursor = None
        if self._in_transaction:
            assert self._connection is not None
            self._connection.execute("COMMIT")
            self._in_transaction = False

    # --- rows -------------------------------------------------------------------------------------

    def kvs(self, key: bytes, end: bytes | None, *, values: bool = True) -> Iterator[KV | None]:
        """Yield the key-value pairs of a range at revision `at`.

        None is yielded after work that found no key, so that the caller can check its deadline.
        """
        if self._fresh:
            statement = scan_statement(bounded=end is not None, values=values)
            cursor = self._cursor = self._queries.execute(statement, bindings(key, end, -1))
            for kv in cursor:
                yield kv
                if self._cursor is not cursor:  # the transaction has ended; resume after this key
                    key = kv[0] + b"\0"
                    break
            else:
                self._cursor = None
                return
        yield from self._old_kvs(key, end)

    def _old_kvs(self, key: bytes, end: bytes | None) -> Iterator[KV | None]:
        while True:  # the connection may change at each yield
            part = self._queries.slice(key, end, SLICE_KEYS)
            for name, newest in part:
                row, done = self._queries.walk(newest, self.at)
                while not done:
                    yield None
                    row, done = self._queries.walk(row, self.at)
                yield self._queries.row(row, name)
            if len(part) < SLICE_KEYS:
                return
            key = part[-1][0] + b"\0"

    def counts(self, key: bytes, end: bytes | None) -> Iterator[int]:
        """Yield partial counts that add up to the number of keys in a range at revision `at`."""
        bound = "" if end is None else "AND key < ?"
        statement = (
            "SELECT count(*), max(key) FROM (SELECT key FROM key "
            f"WHERE key >= ? {bound} AND version > 0 ORDER BY key LIMIT ?)"
        )
        while self._fresh:
            ((found, last),) = self._queries.execute(
                statement, bindings(key, end, COUNT_KEYS)
            ).fetchall()
            yield found
            if found < COUNT_KEYS:
                return
            key = last + b"\0"
        for kv in self._old_kvs(key, end):
            yield kv is not None


class RangePieces:
    """Builds the response to a RangeRequest in steps.

    The response is a list of byte strings, `pieces`. Followed by `tail()`, they concatenate to a
    serialized RangeResponse without a header.
    """

    def __init__(self, read: SlicedRead, request: RangeRequest) -> None:
        self._read = read
        self._request = request
        self._rows: list[KV] = []
        self._rows_bytes = 0
        self._count = 0
        self._more = False
        self.pieces: list[bytes] = []

    def work(self) -> Iterator[None]:
        """Read the range into `pieces`, yielding often."""
        request = self._request
        key = request.key
        end = range_bounds(request.range_end) if request.range_end else key + b"\0"
        if request.count_only:
            yield from self._count_rest(key, end)
        elif order_of(request) is not None or has_filters(request):
            yield from self._arranged(key, end)
        else:
            yield from self._in_order(key, end)

    def _in_order(self, key: bytes, end: bytes | None) -> Iterator[None]:
        limit = fetch_limit(self._request)
        for kv in self._read.kvs(key, end, values=not self._request.keys_only):
            if kv is not None:
                if limit and self._count == limit - 1:
                    self._more = True
                    yield from self._count_rest(kv[0], end)
                    break
                self._count += 1
                self._add(kv)
            yield
        self._cut()

    def _arranged(self, key: bytes, end: bytes | None) -> Iterator[None]:
        """Read a filtered or sorted range: sort it in small parts, then merge the parts.

        This keeps every step short.
        """
        limit = fetch_limit(self._request)
        runs: list[Sequence[KV]] = []
        run: list[KV] = []
        for kv in self._read.kvs(key, end):
            if kv is not None:
                if limit and self._count == limit:
                    yield from self._count_rest(kv[0], end)
                    break
                self._count += 1
                run.append(kv)
                if len(run) == RUN_KEYS:
                    runs.append(self._arrange(run))
                    run = []
            yield
        runs.append(self._arrange(run))
        cut = self._request.limit if self._request.limit > 0 else None
        for kv in islice(merged(self._request, runs), cut):
            self._add(kv)
            yield
        self._more = self._more or (cut is not None and sum(map(len, runs)) > cut)
        self._cut()

    def _arrange(self, run: list[KV]) -> Sequence[KV]:
        found, more = arrange(self._request, run)
        self._more |= more
        return found

    def _count_rest(self, key: bytes, end: bytes | None) -> Iterator[None]:
        for found in self._read.counts(key, end):
            self._count += found
            yield

    def _add(self, kv: KV) -> None:
        self._rows.append(kv)
        self._rows_bytes += len(kv[0]) + len(kv[1])
        if len(self._rows) >= PIECE_ROWS or self._rows_bytes >= PIECE_BYTES:
            self._cut()

    def _cut(self) -> None:
        if self._rows:
            response = RangeResponse()
            add_kvs(response.kvs, self._rows, keys_only=self._request.keys_only)
            self.pieces.append(response.SerializeToString())
            self._rows, self._rows_bytes = [], 0

    def tail(self) -> bytes:
        """Return the serialized `more` and `count` fields, which end the finished response."""
        return RangeResponse(more=self._more, count=self._count).SerializeToString()


class Scan(SlicedRead):
    """A large range read in steps, which produces a serialized RangeResponse in pieces."""

    def __init__(
        self, pool: ScanPool, request: RangeRequest, floor: int, *, stream: bool = False
    ) -> None:
        super().__init__(pool, floor)
        self.restartable = not stream
        self._request = request
        self._answer = RangePieces(self, request)
        self._done = False

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return self._request.revision

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        self._answer = RangePieces(self, self._request)
        yield from self._answer.work()
        self._done = True

    def body(self) -> list[bytes]:
        """Return the pieces of the whole response, without header, once the scan is done."""
        assert self._done, "the scan is not done"
        return [*self._answer.pieces, self._answer.tail()]

    def chunks(self, header: Callable[[int], bytes]) -> Iterator[bytes]:
        """Yield the RangeStreamResponses that are ready and were not yielded before.

        The final response, yielded once the scan is done, also contains `header(revision)` and the
        fields `more` and `count`.
        """
        pieces = self._answer.pieces
        while len(pieces) > 1:
            yield _streamed(pieces.pop(0))
        if self._done:
            rest = pieces.pop() if pieces else b""
            yield _streamed(header(self.revision) + rest + self._answer.tail())
            self._done = False


def _streamed(piece: bytes) -> bytes:
    """Wrap a serialized RangeResponse as field 1 of a RangeStreamResponse."""
    return b"\x0a" + varint(len(piece)) + piece


class SlicedHash(SlicedRead):
    """Base class for hashing the store in steps, at a given revision (0 for the newest)."""

    guarded = False

    def __init__(self, pool: ScanPool, revision: int, floor: int) -> None:
        super().__init__(pool, floor)
        self._asked = revision
        self.hash = 0

    @property
    def hash_revision(self) -> int:
        """The revision hashed."""
        return self.at

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return self._asked


class HashScan(SlicedHash):
    """Computes HashKV as trouped 0.1 did: a CRC-32 of the key-value pairs at one revision.

    Older versions of the keys are not hashed, so the hash is the same whether or not the history
    before that revision has been compacted or deleted.
    """

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        self.hash = 0
        for kv in self.kvs(b"", None):
            if kv is not None:
                key, value, *numbers = kv
                text = b"%d %d %d %d %d " % (len(key), *numbers)
                self.hash = crc32(value, crc32(key, crc32(text, self.hash)))
            yield
