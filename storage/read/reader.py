"""Read-only access to the database for a gateway, the actor that serves clients.

Short reads use a `View`, which is one read transaction. Rules:

1. A view reads the applied Raft index in the same transaction as the data, so the index says
   exactly which writes the view contains. Code that waits for an index to be applied must check the
   view's index, rather than trust a message from another actor.
2. All views share one connection. Each method fetches all rows of the statements that it runs, and
   no transaction stays open between views.
3. A long read, such as a large range, gets a connection of its own (scan.py).
"""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import apsw

from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse
from trouped.kv.auth.state import TOKEN_ROW, USERS_AND_ROLES
from trouped.kv.cluster import Member, Past
from trouped.kv.encoding import encode_kvs
from trouped.kv.migration.state import MigrationState
from trouped.kv.range import has_filters, is_small, range_response
from trouped.kv.response_size import SizeBudget
from trouped.kv.store import SUB_BITS, Deferred, Lease, Rehash, Result, row_id
from trouped.kv.txn import compares_hold, read_txn
from trouped.raft.state import ConfState
from trouped.storage.db.database import generation, open_current
from trouped.storage.db.leases import (
    load_lease,
    load_lease_ids,
    load_lease_key,
    load_lease_keys,
    load_lease_pages,
    load_leased_keys,
    load_leases,
)
from trouped.storage.db.migration import load_migration
from trouped.storage.db.queries import NEWEST, Queries, scan_statement
from trouped.storage.db.schema import signed
from trouped.storage.db.sessions import load_results
from trouped.storage.db.store import (
    load_alarms,
    load_auth_rows,
    load_cluster_version,
    load_conf_state,
    load_downgrade,
    load_members,
    load_past,
    load_rehash,
)
from trouped.storage.db.table_sums import LEASES, stored_sums
from trouped.storage.read.piece_cache import KEYS_MIN
from trouped.storage.read.scan import Scan, ScanPool, never
from trouped.storage.read.txn_gets import read_gets
from trouped.storage.read.txn_scan import TxnScan
from trouped.storage.read.windows import BATCH_BYTES, EDGE
from trouped.storage.read.write_scan import WriteScan

if TYPE_CHECKING:
    from trouped.storage.db.v2_tree import EmptyTree, TreeReads
    from trouped.storage.read.history_hash import HistoryHash
    from trouped.storage.read.state_hash import StateHash
    from trouped.storage.read.v2_scan import TreeScan, Write

__all__ = ["Reader", "View", "is_small"]

TXN_BYTES_MAX: Final = 4 << 20
"""The largest response to a txn that a view builds at once. It takes three times that memory."""
TXN_KEYS_UNCOUNTED: Final = 4

_PROGRESS: Final = (
    "SELECT applied_index, applied_term, revision, compact_revision, hash, "
    "(SELECT value FROM meta WHERE name = 'auth') FROM progress"
)
_SIZES: Final = "SELECT page_count, freelist_count FROM pragma_page_count, pragma_freelist_count"


def _has_options(request: RangeRequest) -> bool:
    """Return whether a Range is more than a read of the newest pairs in key order."""
    return bool(
        request.revision
        or request.count_only
        or request.keys_only
        or request.sort_order
        or request.sort_target
        or has_filters(request)
    )


class View:
    """One read transaction: every read through it sees the same state."""

    __slots__ = (
        "_execute",
        "_queries",
        "_v2",
        "applied_index",
        "applied_term",
        "auth",
        "compact_revision",
        "hash",
        "revision",
    )

    applied_index: int
    applied_term: int
    revision: int
    compact_revision: int
    hash: int
    auth: int | None

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        self._execute = queries.execute
        self._v2: TreeReads | EmptyTree | None = None
        (
            self.applied_index,
            self.applied_term,
            self.revision,
            self.compact_revision,
            self.hash,
            self.auth,
        ) = queries.execute(_PROGRESS).get

    def range(self, request: RangeRequest) -> bytes:
        """Return a serialized RangeResponse without its header. Raises EtcdError.

        Meant for requests that pass `is_small`; a larger one blocks until it is done.
        """
        if request.range_end or _has_options(request):
            return range_response(
                self._queries, request, self.revision, self.compact_revision
            ).SerializeToString()
        key = request.key
        found = self._execute(NEWEST, (key,)).fetchall()
        if not found:
            return b""
        value, create_revision, mod_revision, version, lease = found[0]
        response = RangeResponse(count=1)
        response.kvs.add(
            key=key,
            value=value,
            create_revision=create_revision,
            mod_revision=mod_revision,
            version=version,
            lease=lease,
        )
        return response.SerializeToString()

    def short_range(self, request: RangeRequest) -> bytes | None:
        """Like `range`, for a few keys without options. Return None if the request needs a scan.

        It takes half the time of a scan. A range this short would not use the piece cache either.
        """
        key, end = request.key, request.range_end
        if end <= key or 0 < request.limit < KEYS_MIN or _has_options(request):
            return None
        if self._execute(EDGE, (key, end, KEYS_MIN - 1)).get is not None:
            return None
        rows = self._execute(scan_statement(bounded=True, values=True), (key, end, -1))
        kvs, count, _, is_too_large = encode_kvs(rows, BATCH_BYTES)
        rows.close()
        return None if is_too_large else kvs + RangeResponse(count=count).SerializeToString()

    def txn(self, request: TxnRequest) -> bytes | None:
        """Return the TxnResponse of a read-only txn of single keys, without header.

        Returns None if the response is so large that it needs a scan. Raises EtcdError.
        """
        if len(request.success) + len(request.failure) <= TXN_KEYS_UNCOUNTED:
            return self._any_txn(request, None)
        succeeded = compares_hold(self._queries, request)
        keys = []
        for op in request.success if succeeded else request.failure:
            asked = op.request_range
            if asked.range_end or _has_options(asked):
                return self._any_txn(request, SizeBudget(TXN_BYTES_MAX))
            keys.append(asked.key)
        gets = read_gets(self._queries, keys, self.revision, TXN_BYTES_MAX)
        return None if gets is None else TxnResponse(succeeded=succeeded).SerializeToString() + gets

    def _any_txn(self, request: TxnRequest, budget: SizeBudget | None) -> bytes | None:
        response = read_txn(self._queries, request, self.revision, self.compact_revision, budget)
        return None if budget is not None and budget.is_over else response.SerializeToString()

    def begin_scan(self, scan: Scan | TxnScan, deadline: float) -> bool:
        """Run a new scan in this view until `deadline`; return True if done. Raises EtcdError.

        A short range thus needs no transaction of its own. A longer one continues with `step`.
        """
        return scan.step_in(self._queries, self.revision, self.compact_revision, deadline)

    def session_open(self, session_id: int) -> bool:
        """Return whether a session is open."""
        statement = "SELECT 1 FROM sessions WHERE id = ? AND NOT closed"
        return bool(self._execute(statement, (signed(session_id),)).fetchall())

    def session_results(self, session_id: int, ids: Iterable[int]) -> dict[int, Result]:
        """Return the stored results of a session's requests, by request id.

        A request is omitted if it has not been applied, or if its result was deleted after the
        request was answered.
        """
        wanted = set(ids)
        if not wanted:
            return {}
        found = load_results(self._queries, session_id, min(wanted), max(wanted))
        return {request_id: found[request_id] for request_id in wanted & found.keys()}

    def v2(self) -> TreeReads | EmptyTree:
        """Return the tree of the v2 API."""
        if self._v2 is None:
            from trouped.storage.db.v2_tree import tree_reads

            self._v2 = tree_reads(self._queries)
        return self._v2

    def members(self) -> list[Member]:
        """Return the members of the cluster, sorted by id."""
        return load_members(self._queries)

    def rehash(self) -> Rehash:
        """Return how far the rolling hash has been computed again."""
        return load_rehash(self._queries)

    def past(self) -> Past:
        """Return the membership history: removed members and recent change requests."""
        return load_past(self._queries)

    def cluster_version(self) -> str | None:
        """Return the decided cluster version; None while undecided."""
        return load_cluster_version(self._queries)

    def downgrade(self) -> str:
        """Return the target version of a cluster downgrade; "" if there is none."""
        return load_downgrade(self._queries)

    def migration(self, has_source: bool = False) -> MigrationState:
        """Return the state of a live migration (see `load_migration`)."""
        return load_migration(self._queries, has_source)

    def changed_key(self, revision: int) -> tuple[int, bytes] | None:
        """Return the revision and key of the last change up to `revision` that is still stored."""
        statement = "SELECT id, key FROM history WHERE id < ? ORDER BY id DESC LIMIT 1"
        rows = self._execute(statement, (row_id(revision + 1),)).fetchall()
        return (rows[0][0] >> SUB_BITS, rows[0][1]) if rows else None

    def alarms(self) -> list[tuple[int, int]]:
        """Return (member id, alarm type) of every raised alarm."""
        return load_alarms(self._queries)

    def lease(self, lease_id: int) -> Lease | None:
        """Return a lease, or None."""
        return load_lease(self._queries, lease_id)

    def lease_count(self) -> int:
        """Return the number of leases."""
        count: int = self._execute("SELECT count(*) FROM leases").get
        return count

    def leases_sum(self) -> int | None:
        """Return the checksum of all leases, or None if the database has none."""
        sums = stored_sums(self._execute)
        return sums[LEASES] if sums else None

    def lease_keys(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to a lease, sorted."""
        return load_lease_keys(self._queries, lease_id)

    def lease_key(self, lease_id: int, key: bytes) -> bytes | None:
        """Return the lease's first key at or after `key`, or None."""
        return load_lease_key(self._queries, lease_id, key)

    def leases(self) -> list[Lease]:
        """Return all leases in the order they were granted."""
        return load_leases(self._queries)

    def lease_ids(self) -> list[int]:
        """Return the ids of all leases in the order they were granted."""
        return load_lease_ids(self._queries)

    def leased_keys(self) -> list[bytes]:
        """Return all keys that are attached to leases."""
        return load_leased_keys(self._queries)

    def auth_rows(self, prefix: str) -> dict[str, bytes]:
        """Return the rows of users, roles or tokens whose names begin with a prefix."""
        return load_auth_rows(self._queries, prefix)

    def token_rows(self, after: str, limit: int) -> list[tuple[str, bytes]]:
        """Return up to `limit` rows of tokens whose names follow `after`, in order."""
        statement = "SELECT name, value FROM meta WHERE name > ? AND name < ? ORDER BY name LIMIT ?"
        bounds = max(after, TOKEN_ROW), TOKEN_ROW + chr(0x10FFFF)
        return list(self._queries.execute(statement, (*bounds, limit)))

    @property
    def conf_state(self) -> ConfState:
        """Raft's configuration at the applied index."""
        return load_conf_state(self._queries)


class _Transaction:
    """Begins and ends the read transaction of each view on one connection."""

    __slots__ = ("_connection", "_queries")

    def __init__(self, connection: apsw.Connection, queries: Queries) -> None:
        self._connection = connection
        self._queries = queries

    def __enter__(self) -> View:
        assert not self._connection.in_transaction, "a read transaction was left open"
        self._connection.execute("BEGIN")
        try:
            return View(self._queries)
        except BaseException as error:
            self.__exit__(type(error))
            raise

    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        # SQLite ends the transaction itself at a damaged page. A failed COMMIT would hide why.
        if raised is None or self._connection.in_transaction:
            self._connection.execute("COMMIT")


class Reader:
    """One process's read-only connections to the current database. Not thread-safe."""

    def __init__(self, directory: Path, rests: Callable[[], bool] = never) -> None:
        """Open the current database in `directory` for reading.

        The callback `rests()` returns whether long reads must pause, so that the writer can reset
        the SQLite WAL.
        """
        self._directory = directory
        self._open()
        self.rests = rests
        self._pool = ScanPool(self._directory / self._generation, rests)
        self.pieces = self._pool.pieces

    def _open(self) -> None:
        self._generation, self._point = open_current(self._directory)
        self._queries = Queries(self._point)
        self._transaction = _Transaction(self._point, self._queries)
        self._page_bytes = self._point.pragma("page_size")
        self._data_version = None

    def take_change(self) -> bool:
        """Return whether the database may have changed since the last call."""
        ((version,),) = self._queries.execute("PRAGMA data_version").fetchall()
        before, self._data_version = self._data_version, version
        return bool(version != before)

    @property
    def generation(self) -> str:
        """Name of the database file that is open."""
        return self._generation

    def reopen(self) -> bool:
        """Reconnect if a snapshot or a rewrite has replaced the database file; return True if so.

        Running scans continue in the new file, at the same revision.
        """
        if generation(self._directory) == self._generation:
            return False
        self._point.close()
        self._open()
        self._pool.move(self._directory / self._generation)
        return True

    def keep_scan_connection(self) -> None:
        """Open a connection for scans now, in case file descriptors run out later."""
        self._pool.open_one()

    def empty_caches(self) -> None:
        """Free the memory that only makes later reads faster."""
        self._point.release_memory()
        self._pool.empty_caches()

    def close(self) -> None:
        """Close all connections."""
        self._pool.close()
        self._point.close()

    def view(self) -> _Transaction:
        """Return a context manager that gives a View. Views must not be nested."""
        return self._transaction

    def scan(
        self,
        request: RangeRequest,
        floor: int = 0,
        auth: int | None = None,
        *,
        stream: bool = False,
    ) -> Scan:
        """Start a large range read, which waits until Raft index `floor` has been applied.

        `auth` is the auth state (View.auth) under which the read was authorized.
        """
        scan = Scan(self._pool, request, floor, stream=stream)
        scan.auth = auth
        return scan

    def scan_txn(self, request: TxnRequest, floor: int = 0, auth: int | None = None) -> TxnScan:
        """Start a large read-only txn, which waits until Raft index `floor` has been applied.

        `auth` is the auth state (View.auth) under which the txn was authorized.
        """
        scan = TxnScan(self._pool, request, floor)
        scan.auth = auth
        return scan

    def scan_write(self, op: int, request: bytes, result: Deferred) -> WriteScan:
        """Start reading the deferred response to a write that has been applied."""
        return WriteScan(self._pool, op, request, result)

    def scan_tree(self, floor: int, write: Write) -> TreeScan:
        """Start a large listing of the v2 API's tree."""
        from trouped.storage.read.v2_scan import TreeScan

        return TreeScan(self._pool, floor, write)

    def hash_kv(self, revision: int = 0, floor: int = 0) -> HistoryHash:
        """Start hashing the history up to a revision, 0 for the newest, as etcd does."""
        from trouped.storage.read.history_hash import HistoryHash

        return HistoryHash(self._pool, revision, floor)

    def hash_state(self, floor: int = 0) -> StateHash:
        """Start hashing all replicated state, for Maintenance.Hash."""
        from trouped.storage.read.state_hash import StateHash

        return StateHash(self._pool, 0, floor)

    def lease(self, lease_id: int) -> Lease | None:
        """Return a lease, or None. A view may be open."""
        return load_lease(self._queries, lease_id)

    def lease_pages(self) -> Iterator[list[Lease]]:
        """Yield all leases (see `load_lease_pages`)."""
        return load_lease_pages(lambda: self._queries)

    def auth_bytes(self) -> int:
        """Return the stored size of all users and roles."""
        statement = "SELECT total(length(name) + length(value)) FROM meta WHERE name GLOB ?"
        return int(self._queries.execute(statement, (USERS_AND_ROLES + "*",)).get)

    def sizes(self) -> tuple[int, int]:
        """Return the database's (total size, bytes in use).

        As an unrelated side effect, this ends any scan's read transaction that has been open for
        two seconds or more. A stalled scan cannot do that itself, and this method is called
        periodically.
        """
        self._pool.rest()
        ((pages, free),) = self._queries.execute(_SIZES).fetchall()
        return pages * self._page_bytes, (pages - free) * self._page_bytes
