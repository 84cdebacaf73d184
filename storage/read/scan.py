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
5. If a new transaction shows that users or roles have changed, the scan is authorized again in that
   transaction before it reads on.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final
from weakref import proxy

import apsw

from trouped.base.varint import varint
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import RangeRequest
from trouped.kv.errors import AUTH_OLD_REVISION, COMPACTED, EtcdError
from trouped.kv.range import check_revision
from trouped.storage.db.database import DatabaseError, no_descriptor_left, open_reader
from trouped.storage.db.queries import Queries
from trouped.storage.read.piece_cache import PieceCache
from trouped.storage.read.range_counts import RangeCounts
from trouped.storage.read.range_pieces import RangePieces

SECONDS_MAX: Final = 2.0
STEP_SECONDS: Final = 0.001
POOL_MAX: Final = 4
SHARE_SECONDS: Final = 0.1
"""The minimum time that a scan keeps its connection before it can be preempted."""
RESTARTS_MAX: Final = 20
CACHE_KIB: Final = 2048
"""Each connection's share of the pool's page cache. A range also uses those of idle connections."""

_PROGRESS: Final = (
    "SELECT applied_index, revision, compact_revision, "
    "(SELECT value FROM meta WHERE name = 'auth') FROM progress"
)


def never() -> bool:
    """Return False. As the default for the "must scans pause?" callback, it never pauses them."""
    return False


def _refuse(_: Queries) -> None:
    """End a scan whose owner has provided no way to authorize it again."""
    raise EtcdError(AUTH_OLD_REVISION)


class ScanPool:
    """A pool of connections for scans, opened on demand.

    `rests()` returns whether all scans must pause so that the SQLite WAL can be reset.
    """

    def __init__(self, path: Path, rests: Callable[[], bool]) -> None:
        self._path = path
        self.rests = rests
        self._idle: list[apsw.Connection] = []
        self._lent: list[apsw.Connection] = []
        self.running: dict[SlicedRead, None] = {}
        self.counts = RangeCounts()
        self.pieces = PieceCache()

    def take(self, *, whole: bool = False, by_key: bool = False) -> apsw.Connection | None:
        """Lend a connection; return None if none is available or file descriptors have run out.

        `whole` means that the read cannot be preempted, and keeps the connection until it finishes.
        `by_key` means that it reads the history in key order, and so gains from a larger cache.
        """
        if whole and len(self._lent) >= POOL_MAX // 2:
            return None
        if len(self._lent) == POOL_MAX and not self._preempt_oldest():
            return None
        if not self._idle:
            try:
                self.open_one()
            except DatabaseError:
                if not no_descriptor_left():
                    raise
                return None
        self._divide_cache(len(self._lent) + 1 if by_key else POOL_MAX)
        self._lent.append(self._idle.pop())
        return self._lent[-1]

    def _divide_cache(self, shares: int) -> None:
        """Give a share of the page cache to each lent connection, and to the next one.

        Keys that were written in another order than they are listed return to the same pages of the
        history many times. Reading a page again for each key can triple the time of a list.
        """
        *unused, following = self._idle
        for connection in unused:
            connection.release_memory()
        for connection in (*self._lent, following):
            connection.pragma("cache_size", -(POOL_MAX * CACHE_KIB // shares))

    def _preempt_oldest(self) -> bool:
        preemptible = [scan for scan in self.running if not scan.whole]
        oldest = min(preemptible, key=lambda scan: scan.began, default=None)
        if oldest is None or env.monotonic() - oldest.began < SHARE_SECONDS:
            return False
        oldest.close()
        return True

    def open_one(self) -> None:
        """Open one more connection."""
        self._idle.append(open_reader(self._path))

    def give_back(self, connection: apsw.Connection) -> None:
        """Take a connection back; it must not be in a transaction."""
        assert connection.txn_state() == apsw.SQLITE_TXN_NONE, "a scan left its transaction open"
        self._lent.remove(connection)
        self._idle.append(connection)

    def empty_caches(self) -> None:
        """Shrink the cache of encoded pairs, and free the cached pages of idle connections."""
        self.pieces.shrink()
        for connection in self._idle:
            connection.release_memory()

    def rest(self) -> None:
        """End the scans' read transactions that have been open too long, even in idle scans."""
        now = env.monotonic()
        for scan in self.running:
            scan.rest(now)

    def move(self, path: Path) -> None:
        """Switch to another database file; running scans continue there.

        The caches stay valid, because a revision has the same keys in every copy of the database.
        """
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
    `newest` (the store's revision), `compact_revision` and `applied_index` come from the current
    one.
    """

    restartable = True
    guarded = True  # reads keys, so it must be authorized again if the auth state changes
    whole = False  # must be read in one transaction
    by_key = True  # see ScanPool.take
    changes = 0  # see windows.Source

    def __init__(self, pool: ScanPool, floor: int) -> None:
        self._pool = pool
        self._floor = floor
        self._connection: apsw.Connection | None = None
        self.queries: Queries
        self.began = 0.0
        self._in_transaction = False
        self._steps: Iterator[None] | None = None
        self._restarts = 0
        self.auth: int | None = None  # the auth state under which the read was authorized
        self.authorize: Callable[[Queries], None] = _refuse
        """Raises EtcdError unless the users and roles in a transaction allow the read."""
        self.revision = 0
        self.newest = 0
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

    # --- steps ------------------------------------------------------------------------------------

    @property
    def has_connection(self) -> bool:
        """Whether the read holds a connection. After a step, False means that none was free."""
        return self._connection is not None

    def step(self) -> bool:
        """Work for about a millisecond; return True when done. Raises EtcdError."""
        now = env.monotonic()
        if not self._ready(now):
            return False
        return self._work_until(now + STEP_SECONDS)

    def step_in(self, queries: Queries, revision: int, compact: int, deadline: float) -> bool:
        """Take the first step in the caller's transaction, which sees these two revisions.

        Returns True when done. Raises EtcdError.
        """
        assert self._steps is None, "the read has begun"
        self.queries = queries
        self.revision = self.newest = revision
        self.compact_revision = compact
        self.read_at(self.asked_revision())
        return self._work_until(deadline)

    def _work_until(self, deadline: float) -> bool:
        if self._steps is None:
            self._steps = self.work()
        for _ in self._steps:
            if env.monotonic() >= deadline:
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
            self._pool.running.pop(self, None)
            self._pool.give_back(self._connection)
            self._connection = None

    def rewind(self) -> None:
        """Drop what has been read, to free its memory. The next step starts over."""
        self.close()
        self._steps = None

    def _ready(self, now: float) -> bool:
        if self._connection is None:
            self._connection = self._pool.take(whole=self.whole, by_key=self.by_key)
            if self._connection is None:
                return False
            self.queries = Queries(self._connection)
            self._pool.running[self] = None
        self.rest(now)
        return self._in_transaction or (not self._pool.rests() and self._begin(now))

    def _begin(self, now: float) -> bool:
        assert self._connection is not None
        execute = self.queries.execute
        execute("BEGIN")
        self._in_transaction = True
        self.began = now
        ((applied_index, revision, compact_revision, auth),) = execute(_PROGRESS).fetchall()
        self.compact_revision = compact_revision
        self.applied_index = applied_index
        self.newest = revision
        if auth != self.auth and auth & 1 and self.guarded:
            self.authorize(self.queries)
            self.auth = auth
        if self._steps is not None and compact_revision > self.at:
            self._restart()
        if self._steps is None:
            if applied_index < self._floor:
                self._end()
                return False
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
        if self._in_transaction:
            assert self._connection is not None
            if self._connection.in_transaction:  # SQLite ends it itself at a damaged page
                self._connection.execute("COMMIT")
            self._in_transaction = False

    def answer(self, request: RangeRequest) -> RangePieces:
        """Return the builder of the response to a range, which reads at revision `at`."""
        # A reference cycle would keep the response in memory until the next garbage collection.
        return RangePieces(proxy(self), self._pool.counts, self._pool.pieces, request)


class Scan(SlicedRead):
    """A large range read in steps, which produces a serialized RangeResponse in pieces."""

    def __init__(
        self, pool: ScanPool, request: RangeRequest, floor: int, *, stream: bool = False
    ) -> None:
        super().__init__(pool, floor)
        self.restartable = not stream
        self._request = request
        self._answer = self.answer(request)
        self._done = False
        self.can_rewind = True

    @property
    def held_bytes(self) -> int:
        """The memory that the response takes so far."""
        return self._answer.held_bytes

    def rewind(self) -> None:
        """Extend `SlicedRead.rewind`."""
        super().rewind()
        self._answer = self.answer(self._request)

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return self._request.revision

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        self._answer = self.answer(self._request)
        yield from self._answer.work()
        self._done = True

    def body(self) -> list[bytes]:
        """Return the pieces of the whole response, without header, once the scan is done."""
        assert self._done, "the scan is not done"
        return [*self._answer.pieces, self._answer.tail()]

    def chunks(self, header: Callable[[int], bytes]) -> Iterator[bytes]:
        """Yield the RangeStreamResponses that are ready and were not yielded before.

        The response with the last keys also contains `header(revision)` and the fields `more` and
        `count`, because Kubernetes stops reading once it has a page. Only the end of the scan shows
        which keys are the last, so the newest piece is held back until then.
        """
        pieces = self._answer.pieces
        while len(pieces) > 1:
            self.can_rewind = False
            yield _streamed(self._answer.take_piece())
        if self._done:
            rest = self._answer.take_piece() if pieces else b""
            yield _streamed(header(self.revision) + rest + self._answer.tail())
            self._done = False


def _streamed(piece: bytes) -> bytes:
    """Wrap a serialized RangeResponse as field 1 of a RangeStreamResponse."""
    return b"\x0a" + varint(len(piece)) + piece


class SlicedHash(SlicedRead):
    """Base class for hashing the store in steps, at a given revision (0 for the newest)."""

    guarded = False
    by_key = False
    can_rewind = True

    def __init__(self, pool: ScanPool, revision: int, floor: int) -> None:
        super().__init__(pool, floor)
        self._asked = revision
        self.hash = 0
        self.held_bytes = 0
        """The memory of the rows that it keeps between two steps."""

    def rewind(self) -> None:
        """Extend `SlicedRead.rewind`."""
        super().rewind()
        self.held_bytes = 0

    @property
    def hash_revision(self) -> int:
        """The revision hashed."""
        return self.at

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return self._asked
