"""The gateway's implementation of api.backend.Backend, through which the API reads and writes.

Reads and writes go straight to a dispatcher: that of dispatcher.py, or during a live migration that
of migration/, which wraps it. This module adds the operations that take several steps.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from trouped.actors.gateway.admin.backups import BackupRead, Backups
from trouped.actors.gateway.dispatcher import LocalDispatcher
from trouped.actors.gateway.kv.catch_up import try_linearizable
from trouped.actors.gateway.kv.deferred import DeferredResponses
from trouped.actors.gateway.kv.scans import Scans, slice_scheduler
from trouped.actors.gateway.kv.write_queue import Receiver
from trouped.actors.gateway.resources import Resources
from trouped.actors.metrics.histograms import hash_times
from trouped.actors.metrics.layout import GatewayMetric
from trouped.actors.shared.lease_clocks import read_expiries
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.api.backend import Dispatcher
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import RangeRequest, RequestOp, TxnRequest
from trouped.kv.auth.permissions import check_range, check_txn
from trouped.kv.store import Deferred
from trouped.kv.write_reads import returned_ranges
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call
from trouped.storage.read.reader import View


class GatewayBackend:
    """Implements api.backend.Backend."""

    def __init__(
        self, resources: Resources, local: LocalDispatcher, dispatcher: Dispatcher[View]
    ) -> None:
        """`dispatcher` is `local` or wraps it. Binding its methods saves each request a call."""
        actor, reader = resources.actor, local.reader
        self.propose, self.read, self.probe = dispatcher.propose, dispatcher.read, dispatcher.probe
        self.catch_up, self.end_lag = dispatcher.catch_up, local.lazy_follower.end_lag
        self.ask_lessor, self.change_members = dispatcher.ask_lessor, dispatcher.change_members
        self.local, self.reader, self.guard, self.header = local, reader, local.guard, local.header
        self._serves_copy = dispatcher is not local
        self._actor = actor
        self._loop = actor.loop
        self._bulk = resources.bulk
        self._status = resources.status
        self._defragments = resources.defragments
        schedule, on_large = slice_scheduler(self, reader), resources.free_memory.use
        self.scans = Scans(
            reader, self.header, schedule, resources.memory, resources.gate, on_large
        )
        self._deferred = DeferredResponses(
            reader, self.scans, resources.memory, resources.shared, actor.later
        )
        raft_log = Path(actor.context.config.wal_dir or resources.directory.with_name("wal"))
        self.backups = Backups(
            resources.directory, raft_log, actor.loop, actor.log, resources.gate, on_large
        )
        self._hash_took = hash_times(actor.shm, actor.name)
        self._state_hash_took = hash_times(actor.shm, actor.name, GatewayMetric.HASH)
        self._physical: list[tuple[int, Call, Callable[[], None]]] = []

    def deliver_deferred(self, op: int, request: bytes, answer: Receiver, result: Deferred) -> None:
        """Build a large response. That of a Call is a scan, which passes the gate by itself."""
        start = partial(self._deferred.start, op, request)
        if isinstance(answer, Call) or not self.local.withholds(answer, start, result):
            start(answer, result)

    def misses_migration(self) -> bool:
        """Whether the cluster has become a copy of a source, which this gateway cannot serve."""
        with self.reader.view() as view:
            return not self._serves_copy and view.migration().is_copy

    @property
    def awaits_pruning(self) -> bool:
        """Whether a physical Compact call is open."""
        return bool(self._physical)

    def finish_physical_compactions(self) -> None:
        """Answer the physical Compact calls whose compacted history is now deleted from disk."""
        pruned_to = self._status.applier.pruned_to
        waiting, self._physical = self._physical, []
        for revision, call, done in waiting:
            if pruned_to >= revision:
                done()
            elif not call.closed:
                self._physical.append((revision, call, done))

    def soon(self, callback: Callable[[], None]) -> None:
        """Run a callback in the next event-loop iteration."""
        self._loop.call_soon(callback)

    def in_turn(self, step: Callable[[], None]) -> None:
        """Run a step of bulk work soon, in turn with the others."""
        self._bulk.add(step)

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay, and then send whatever it has queued."""
        self._actor.later(seconds, callback)

    def propose_if(
        self, check: Callable[[View], None], op: int, request: bytes, call: Call
    ) -> None:
        """Queue a write if `check` raises no error on a linearizable view."""

        def serve(view: View, call: Call) -> None:
            check(view)
            # Deferred, because `propose` may open a view of its own.
            self._loop.call_soon(guarded(call, self.propose, op, request, call))

        self.read(call, serve, serializable=False)

    def scan(self, call: Call, request: RangeRequest, *, serializable: bool, stream: bool) -> None:
        """Queue a large range read, which then runs in short steps between other requests."""

        def authorize(view: View) -> None:
            guard = self.guard
            guard.refresh(view)
            if guard.on:
                check_range(guard.state, guard.caller(call, view), request)

        def serve(view: View, call: Call) -> None:
            self.scans.start_range(call, request, view, authorize, stream=stream)

        self.read(call, serve, serializable=serializable)

    def scan_txn(self, call: Call, request: TxnRequest, *, serializable: bool) -> None:
        """Queue a large read-only txn, which then runs in short steps between other requests."""

        def authorize(view: View) -> None:
            guard = self.guard
            guard.refresh(view)
            if guard.on:
                check_txn(guard.state, guard.caller(call, view), request, view.lease_key)

        def serve(view: View, call: Call) -> None:
            self.scans.start_txn(call, request, view, authorize)

        self.read(call, serve, serializable=serializable)

    def if_reads_fit(self, call: Call, request: TxnRequest, write: Callable[[], None]) -> None:
        """Call `write`, unless the ranges that a txn reads are too large for the member's memory.

        They are measured only if the database is large enough for that.
        """
        bytes_max = self.scans.write_reads_bytes_max()
        most = sum(1 for _ in returned_ranges(request)) * self._status.db_in_use_bytes
        if self._status.migration.is_copy or most <= bytes_max:
            write()
            return

        def serve(view: View, call: Call) -> None:
            guard = self.guard
            if guard.on:  # or else the refusal would tell a stranger how large a range is
                check_txn(guard.state, guard.caller(call, view), request, view.lease_key)
            ranges = [RequestOp(request_range=each) for each in returned_ranges(request)]
            self.scans.start_measuring(call, TxnRequest(success=ranges), bytes_max, view, write)

        self.read(call, serve, serializable=not self.guard.on)

    def hash_kv(
        self, call: Call, revision: int, finished: Callable[[int, int, int, int], None]
    ) -> None:
        """Hash the key history up to `revision`, in short steps, and call `finished`.

        It needs no quorum, because the hash is used to compare the members' own databases.
        """
        began = env.monotonic()

        def hashed(*found: int) -> None:
            self._hash_took.observe(env.monotonic() - began)
            finished(*found)

        def serve(view: View, call: Call) -> None:
            self.scans.start_hash(call, revision, view, hashed)

        self._read_own_state(call, serve)

    def snapshot(self, call: Call, *, allows_stale: bool) -> None:
        """Stream a backup of this member's database, which a child process writes.

        The backup may be newer than the view in which the caller was authorized. If users or roles
        have changed by the time it is complete, the caller is authorized again.
        """

        def authorize(auth: int | None) -> None:
            with self.reader.view() as view:
                if view.auth != auth:
                    self.guard.refresh(view)
                    self.guard.check_root(call, view)

        def serve(view: View, call: Call) -> None:
            self.guard.check_root(call, view)
            version = view.cluster_version() or ""
            self.backups.start(call, self.header, version, partial(authorize, view.auth))

        if allows_stale:
            self._read_own_state(call, serve)
        else:  # during a live migration, the stand-in also waits for the source
            begin = guarded(call, partial(self.read, call, serve, serializable=True))
            self.read(BackupRead(call), lambda *_: self.later(0.0, begin), serializable=False)

    def hash_state(self, call: Call, finished: Callable[[int, int], None]) -> None:
        """Hash all replicated state in short steps, and call `finished(revision, hash)`."""
        began = env.monotonic()

        def hashed(revision: int, digest: int, *_: int) -> None:
            self._state_hash_took.observe(env.monotonic() - began)
            finished(revision, digest)

        def serve(view: View, call: Call) -> None:
            self.scans.start_state_hash(call, view.applied_index, hashed)

        self._read_own_state(call, serve)

    def _read_own_state(self, call: Call, serve: Callable[[View, Call], None]) -> None:
        """Queue a read that needs no quorum. It has all acknowledged writes if there is one."""
        read = guarded(call, partial(self.read, call, serve, serializable=True))
        try_linearizable(self.local.read, self.later, read)

    def defragment(self, call: Call) -> None:
        """Return free pages to the file system, and answer the call when that is done."""
        self._defragments.begin(call)

    def when_pruned(self, revision: int, call: Call, done: Callable[[], None]) -> None:
        """Call `done` once the history up to `revision` is pruned, unless the call has closed."""
        self._physical.append((revision, call, done))

    def lease_expiries(self) -> Mapping[int, int]:
        """Return each lease's expiry time by lease id. It is empty unless this member is leader."""
        if not self._status.is_leader:
            return {}
        return read_expiries(self._actor.context.run_dir / "leases", self._status.term)

    def move_leader(self, call: Call, target: int) -> None:
        """Transfer leadership to the voter `target`, and answer the call once it is the leader."""
        self.local.transfers.begin(call, target, env.monotonic())

    def status(self) -> SharedMemberStatus:
        """Return this member's status, which is read from shared memory."""
        return self._status

    def fresh_status(self) -> SharedMemberStatus:
        """Return the member's status, after measuring the database."""
        self._status.refresh(self.reader)
        return self._status
