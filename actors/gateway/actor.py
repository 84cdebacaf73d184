"""The client side: gRPC and HTTP on one port; reads; this gateway's session of proposals.

Owns      its clients' connections, a session, read-only connections to the database.
Receives  Applied from the applier; ReadStates from the raft node; whatever clients send.
Sends     Propose and ReadIndex to the raft node.
Crashes   when another gateway closes its session, on a message of any other type. Its clients
          reconnect: root keeps the listening socket.

The pykka actor loop here *is* the event loop: `_actor_loop_running` runs uvloop, and the mailbox's
socket is one more reader in it. One turn of the loop makes one Propose and one ReadIndex for
everything its clients sent, and one write per connection for everything that was answered.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable
from functools import cache, partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgpack

from trouped.actors.gateway.admin.backups import Backups
from trouped.actors.gateway.admin.cluster_version import ClusterVersion
from trouped.actors.gateway.admin.defrag_calls import Defragments, RestsOnDefrag
from trouped.actors.gateway.admin.leader_transfer import Transfers
from trouped.actors.gateway.admin.member_changes import MemberChanges
from trouped.actors.gateway.admin.passwords import Passwords
from trouped.actors.gateway.admin.token_upkeep import AgesFile, TokenUpkeep
from trouped.actors.gateway.backend import BackendActor
from trouped.actors.gateway.http.debug_access import DebugAccess
from trouped.actors.gateway.http.endpoints import MemberPages
from trouped.actors.gateway.http.slow_requests import SAMPLE_SECONDS, SlowRequests
from trouped.actors.gateway.kv.lease_calls import LeaseCalls
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.gateway.kv.quota import SpaceQuota
from trouped.actors.gateway.kv.reads import OPERATIONS, Reads
from trouped.actors.gateway.kv.retry import applier_is_at_work, recover, retry_late
from trouped.actors.gateway.kv.scans import Scans, turns
from trouped.actors.gateway.listeners import Listeners
from trouped.actors.gateway.publish import Publisher
from trouped.actors.gateway.readiness import Readiness
from trouped.actors.gateway.timeouts import Timeouts
from trouped.actors.gateway.watch.commit_subscription import CommitSubscription
from trouped.actors.gateway.watch.services import WatchServices
from trouped.actors.messages import (
    Applied,
    LeaderIs,
    LeaseTold,
    ReadStates,
)
from trouped.actors.metrics.grpc_counts import CallCounts
from trouped.actors.metrics.health_counts import CheckCounts
from trouped.actors.metrics.histograms import hash_times
from trouped.actors.metrics.memory import ActorMemory
from trouped.actors.metrics.request import EXTENSIVE, RequestTimes
from trouped.actors.runtime.base import handles, run
from trouped.actors.runtime.boottime import boottime_ns
from trouped.actors.runtime.cpu_pressure import CpuWait
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.actors.shared.layout import GatewayMetric
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.actors.shared.process_state import ProcessState
from trouped.actors.shared.sqlite_wal_reset import long_reads_rest
from trouped.actors.wire import WATCHED_REQUESTS_MAX
from trouped.api.auth.admin_only import guard_methods
from trouped.api.auth.authenticator import Authenticator
from trouped.api.auth.tokens import SimpleTokens, tokens_of
from trouped.api.header import HeaderWriter
from trouped.api.v3.auth import AuthService
from trouped.api.v3.cluster import ClusterService
from trouped.api.v3.health import HealthService
from trouped.api.v3.kv import KvService
from trouped.api.v3.lease import LeaseService, min_ttl_seconds
from trouped.api.v3.maintenance import MaintenanceService
from trouped.base.actor_config import ActorConfig
from trouped.kv.errors import STOPPED
from trouped.net.grpc.connection import Call
from trouped.net.grpc.interceptors import Interceptor
from trouped.storage.db.database import exists
from trouped.storage.read.key_count import KeyCount
from trouped.storage.read.reader import Reader
from trouped.transport.local.context import ActorContext
from trouped.transport.local.control import Handler
from trouped.transport.local.streams import Welcome
from trouped.transport.peers.frame import MembershipStatus
from trouped.transport.shm.table import Cell

if TYPE_CHECKING:
    from trouped.actors.gateway.http.debug_actors import ActorPages
    from trouped.actors.metrics.collector import MemberCollector

TICK_SECONDS: Final = 0.1
SIZES_SECONDS: Final = 1.0
START_SECONDS: Final = 0.010
UNAPPLIED_MAX: Final = 5000
OPENING_SECONDS: Final = 0.2
CURSORS_SHOWN: Final = 5


class Gateway(BackendActor):
    """See the module docstring. What the API asks of it is in backend.py."""

    def __init__(self, context: ActorContext) -> None:
        config = context.config
        self._session = random.SystemRandom().getrandbits(63) | 1
        self._slot = int(context.name.rpartition("-")[2])
        election = config.election_timeout_ms / 1000
        super().__init__(context)
        self._timeout = config.request_timeout_seconds
        self._shared = GatewayStateWriter(self.shm, self.name)
        self._applier_process = ProcessState(self.shm, "applier")
        self._status = SharedMemberStatus(self.shm, config.quota_backend_bytes)
        self._directory = context.data_dir / "member" / "db"
        self._timeouts = Timeouts(self._status, election)
        self.guard = Authenticator(
            tokens_of(config.auth_token, config.auth_token_ttl_seconds),
            by_certificate=config.client_cert_auth,
        )
        self._token_upkeep: TokenUpkeep | None = None
        self._proposals = Proposals(
            self._session,
            self._send_propose,
            self._deliver,
            timeout=self._timeout,
            timed_out=self._timeouts.of_proposal,
            refuse=self._refuse,
            callers=self.guard.callers,
            again=self._propose_again,
            is_removed=self._is_removed,
        )
        self._next_opening = 0.0
        self._serving = False
        self._started = time.monotonic()
        self._front = Listeners(context, self.shm, self.metric, self.log)
        words = self._metrics
        self._events_before = self._shm_slots[words + GatewayMetric.WATCH_EVENTS]
        self._shared.unread_revision = 0
        self._readiness = Readiness(self.shm, self.later, self._timeout)
        self._shared.ready = 0
        self._physical: list[tuple[int, Call, Callable[[], None]]] = []
        self._next_sizes = 0.0
        self._slow = SlowRequests(
            context, self.shm, self.log, first_sample=self._started + SAMPLE_SECONDS
        )
        self._no_space = False
        self._overloaded = False
        self._log_stands = False
        self._generation = 0
        self._cpu = CpuWait()
        self._hash_took = hash_times(self.shm, self.name)
        self._state_hash_took = hash_times(self.shm, self.name, GatewayMetric.HASH)
        self._defragments = Defragments(self.shm, self._shared)
        self._rests: RestsOnDefrag | None = None

    def have(self, sender: str) -> int:
        """Return the session: the applier sends its results here."""
        return self._session if sender == "applier" else 0

    # --- a turn --------------------------------------------------------------------------------

    def run_timers(self, now: float) -> float:
        """Timers: retries, timeouts, gauges."""
        if self._serving:
            self._look_at_file()
            self._look_at_member()
            self._log_stands = self._status.log_stands(time.monotonic_ns())
            self._look_at_work(now)
            self._look_at_tokens()
        open_ = self._serving and self._proposals.open
        pause = TICK_SECONDS if open_ else self._start_pause(now)
        return min(pause, max(START_SECONDS, (self.links.next_hello() or inf) - now))

    def _start_pause(self, now: float) -> float:
        """Return a twentieth of what the start took so far: without a quorum it may take hours."""
        return min(TICK_SECONDS, max(START_SECONDS, (now - self._started) / 20))

    def _look_at_tokens(self) -> None:
        self.guard.now = boottime_ns() / 1e9
        if self._token_upkeep is not None:
            self._token_upkeep.run(deletes=self._slot == 0 and self._status.is_leader)

    def _look_at_member(self) -> None:
        """Decide once a turn what new requests would be refused for; see who leads."""
        status = self._status
        now = time.monotonic()
        if self._timeouts.look(now) or len(self._transfers):
            self._transfers.look(now)
        self._member_changes.look(now)
        status.verify_sole_voter(self._reader)
        self._no_space = status.no_space
        self._overloaded = status.committed_index - status.applied_index > UNAPPLIED_MAX

    def _look_at_file(self) -> None:
        generation = self._status.applier.generation
        if generation != self._generation:
            self._generation = generation
            self._reopen_database()

    def _reopen_database(self) -> None:
        """A snapshot was installed: read its file from now on, and what it answers already."""
        if not self._reader.reopen():
            return
        self._hub.reopen()
        if self._proposals.open:
            self._recover_unanswered()
        self._reads.wake()

    def end_turn(self) -> float:
        """Send what the turn's clients asked for and answer what is due."""
        if not self._serving:
            return 0.0
        now = time.monotonic()
        self._cpu.look(now)
        spacing = self._cpu.spacing
        self._look_at_file()
        self.header.term = self._status.term
        if self._proposals.stopped:  # the member was removed, and no leader will answer it
            self._reads.fail_linearizable(STOPPED)
            self._lease_calls.fail_all(STOPPED)
        # First what others are woken for.
        pause = max(self._reads.flush(now, spacing), self._proposals.flush(now, spacing))
        self._look_at_member()
        self._following.begin()
        self._lease_calls.flush(now)
        self._hub.read_now()
        self._front.flush()
        if self._reads.is_lone:
            os.sched_yield()  # to the raft node, if it waits for this processor
            self._reads.look_ahead()
        return pause

    # --- life ------------------------------------------------------------------------------------

    def _open(self) -> Reader | None:
        """Open the database if it lists this member: who joins has nothing to serve before."""
        if not (self._status.member_id and self._status.cluster_id and exists(self._directory)):
            return None
        reader = Reader(self._directory, long_reads_rest(self.shm))
        with reader.view() as view:
            if any(member.id == self._status.member_id for member in view.members()):
                return reader
        reader.close()
        return None

    def begin(self) -> None:
        """Wait until this is a member of its cluster, then listen."""
        status, config = self._status, self.context.config
        self._generation = status.applier.generation  # before CURRENT is read
        reader = self._open()
        if reader is None:
            self.loop.call_later(self._start_pause(time.monotonic()), self.begin)
            return
        self._reader = reader
        self._reader.keep_scan_connection()
        self.header = HeaderWriter(status.cluster_id, status.member_id)
        self._reads = Reads(
            self._reader,
            self._ask_index,
            self._timeout,
            self._timeouts.of_read,
            incarnation=self.context.incarnation,
            look=self.guard.look,
        )
        self._scans = Scans(self._reader, self.header, turns(self, self._reader))
        self._backups = Backups(self._directory, self.loop, self.log, self._cpu)
        self._health = HealthService(self._is_healthy)
        if config.has_feature("StopGRPCServiceOnDefrag"):
            self._rests = RestsOnDefrag(self.shm, self.log, self._health.changed)
        self._passwords = Passwords(config.bcrypt_cost, self.loop, self.log)
        self._start_watch(config)
        self._following = CommitSubscription(self._shared, self._reads, self._hub)
        self._start_leases(config)
        self._start_member(config)
        self._start_tokens()
        kv = KvService(
            self,
            max_txn_ops=config.max_txn_ops,
            max_request_bytes=config.max_request_bytes,
        )
        router = kv.methods() | ClusterService(self).methods() | self._health.methods()
        auth = AuthService(self, self._passwords)
        router |= MaintenanceService(self).methods() | auth.methods()
        router |= self._watching.methods()
        router |= self._leases.methods()
        guard_methods(self, router)
        for path, operation in OPERATIONS.items():
            router[path].operation = int(operation)
        self._calls = CallCounts(self.shm, self.name, router)
        self._times = RequestTimes(
            self.shm,
            self.name,
            router,
            lambda: self._proposals.txns,
            extensive=config.metrics == EXTENSIVE,
        )
        self._slow.answered = self._times.answered
        self._scans.took = self._times.scanned
        interceptor, holds = Interceptor(status), not self._publisher.is_known()
        pages = self._make_pages(config)
        busy = self._proposals.is_congested
        self._front.begin(self.loop, router, interceptor, pages, self.guard, busy, holds=holds)
        self._shared.accepted = self.context.incarnation
        self._serving = True
        self._open_session(time.monotonic())

    def _make_pages(self, config: ActorConfig) -> MemberPages:
        keys = KeyCount(self._directory)
        memory = ActorMemory(self.shm, self.loop, keys.look)

        @cache
        def collector() -> MemberCollector:
            from trouped.actors.metrics.collector import MemberCollector

            return MemberCollector(
                self.shm,
                self._status,
                self._calls.total,
                memory.pss_bytes,
                keys=lambda: keys.keys,
                gates=config.feature_gates,
                extensive=config.metrics == EXTENSIVE,
            )

        def debug() -> ActorPages:
            from trouped.actors.gateway.http.debug_actors import ActorPages

            return ActorPages(self.context.run_dir, self.loop, self.log)

        pages = MemberPages(
            self._readiness.gated(self._probe),
            self._reader,
            self._status,
            collector,
            self.count,
            CheckCounts(self.shm, self.name),
            debug,
            memory,
            refresh=self._refresh,
            access=DebugAccess(
                config, self.guard, self._passwords, self._reader, self._probe, self.loop
            ),
        )
        if config.enable_v2:
            self._open_v2(pages, unguarded=config.unsafe_v2_without_users)
        return pages

    def _open_v2(self, pages: MemberPages, *, unguarded: bool) -> None:
        from trouped.actors.gateway.v2.routes import V2Routes
        from trouped.actors.gateway.v2.stats import V2Stats

        reader, status = self._reader, self._status
        stats = V2Stats(self.shm, self.context.member_name, reader, status)
        door = V2Routes(self, reader, status, stats, self.count, unguarded=unguarded)
        self._following.v2 = door
        pages.add_more = door.add_to

    def _refresh(self) -> None:
        """See to it that a scrape tells how things are, not how they were up to a second ago."""
        self._status.refresh(self._reader)
        self._times.count()

    def _start_member(self, config: ActorConfig) -> None:
        status, reader, proposals = self._status, self._reader, self._proposals
        status.refresh(reader)
        self._publisher = Publisher(
            proposals,
            reader,
            member_id=status.member_id,
            name=self.context.member_name,
            client_urls=config.advertise_client_urls,
            ready=self._ready,
            lowest_release=lambda: status.lowest_release,
        )
        self._cluster_version = ClusterVersion(
            proposals,
            reader,
            lambda: status.lowest_version,
            self.log,
            lowest_release=lambda: status.lowest_release,
            attributes=self._publisher.attributes,
        )
        self._quota = SpaceQuota(
            status.quota_bytes, reader, self.propose, member_id=status.member_id
        )
        self._member_changes = MemberChanges(
            reader,
            partial(self.read, serializable=False),
            partial(self.send, "raft-node"),
            status,
            self._timeouts.of_proposal,
            timeout=self._timeout,
            strict=config.strict_reconfig_check,
            learners_max=config.max_learners,
        )
        self._transfers = Transfers(
            status, partial(self.send, "raft-node"), self.header, self.log, self._timeout
        )

    def _start_tokens(self) -> None:
        tokens = self.guard.tokens
        if isinstance(tokens, SimpleTokens):
            file = AgesFile(self.context.data_dir, self.name, self.log)
            self._token_upkeep = TokenUpkeep(
                self.guard, tokens, self._reader, self._proposals, file
            )
            self._token_upkeep.restore(boottime_ns() / 1e9, has_run=self._publisher.is_known())
        self._look_at_tokens()

    def _start_leases(self, config: ActorConfig) -> None:
        self._lease_calls = LeaseCalls(
            self.name,
            self._send_lessor,
            partial(self.read, serializable=False),
            self.later,
            lambda: self._status.leader != 0,
            timeout=self._timeout,
        )
        self._leases = LeaseService(
            self,
            min_ttl=min_ttl_seconds(config.heartbeat_interval_ms, config.election_timeout_ms),
        )

    def _start_watch(self, config: ActorConfig) -> None:
        self._watching = WatchServices(
            self,
            self._status,
            self._shared,
            self.metric,
            directory=self._directory,
            call_soon=self.loop.call_soon,
            call_later=self.loop.call_later,
            config=config,
            events_before=self._events_before,
        )
        self._hub = self._watching.hub

    def _open_session(self, now: float) -> None:
        """Propose the session until it is open; nothing is proposed while there is no leader."""
        if now < self._next_opening or not self._status.leader or self._proposals.stopped:
            return
        if self.links.is_open("raft-node") and self.links.is_open("applier"):
            self._next_opening = now + OPENING_SECONDS
            self._look_for_session()
            if not self._proposals.open:
                slot = msgpack.packb((self._status.member_id, self._slot))
                self._proposals.open_session(slot)

    def _session_opened(self) -> None:
        if self._proposals.open or self._proposals.stopped:
            return
        self._proposals.open = True
        self._look_at_version(time.monotonic())
        self._publisher.start(publish=self._slot == 0)
        self.schedule_flush()

    def _is_removed(self) -> bool:
        """Tell whether the database, or a peer, says that this member was removed."""
        if self._status.transport.standing == MembershipStatus.REMOVED:
            return True
        with self._reader.view() as view:
            return self._status.member_id in view.past().removed

    def _is_healthy(self) -> bool:
        return self._readiness.is_ready() and not (self._rests is not None and self._rests.active)

    def _ready(self) -> None:
        self._shared.ready = 1
        self._health.changed()
        self._front.release()
        if self._slot == 0:
            self.log.info(
                "published local member to cluster through raft",
                **{
                    "local-member-id": f"{self._status.member_id:x}",
                    "cluster-id": f"{self._status.cluster_id:x}",
                },
            )
            self.log.info("ready to serve client requests")
        self.log.info("serving client traffic", gateway=self.name)

    def control_verbs(self) -> dict[str, Handler]:
        """Return `slow`: requests that took long, explained."""
        return {"slow": lambda _: dict(self._slow.to_list())}

    def _ask_stop(self) -> dict[str, Any]:
        self.loop.call_soon_threadsafe(self._stop_serving)
        return {}

    def _stop_serving(self) -> None:
        if not self._serving:
            self.loop.stop()
            return
        if self._is_removed():
            self._proposals.stop()
            self.schedule_flush()
        drained = self.loop.create_task(self._front.shutdown(self._timeout))
        drained.add_done_callback(lambda _: self.loop.stop())

    # --- messages ---------------------------------------------------------------------------------

    @handles(Applied)
    def applied(self, message: Applied) -> None:
        """Answer what was applied; wake the reads that waited for it."""
        if not self._serving:
            return
        self.header.term = self._status.term
        for session, first_id, results in message.batches:
            if session != self._session:
                continue
            if first_id:
                self._proposals.applied(first_id, results)
            elif results:
                self._proposals.check(results)
                self._session_opened()
        if message.revision > self._hub.revision:
            self._hub.notice()
        if self._following.v2 is not None:
            self._following.v2.look()
        self._reads.wake()
        if len(self._proposals) <= WATCHED_REQUESTS_MAX:
            self._front.flush()  # a lone client need not wait for the turn's end

    @handles(ReadStates)
    def read_states(self, message: ReadStates) -> None:
        """Leadership was confirmed for every round up to an id."""
        if not self._serving:
            return
        self._reads.confirmed(message.id, message.index)
        if len(self._reads) <= WATCHED_REQUESTS_MAX:
            self._front.flush()  # a lone client need not wait for the turn's end

    @handles(LeaseTold)
    def lease_told(self, message: LeaseTold) -> None:
        """The lessor answers questions about leases."""
        if self._serving:
            self._lease_calls.told(message.ids, message.seconds)

    @handles(LeaderIs)
    def leader_is(self, message: LeaderIs) -> None:
        """What the leader before had not answered is looked up, and goes to the new one."""
        if self._serving and message.leader:
            if self._proposals.open:
                self._recover_unanswered()
            self._reads.ask_again()
            self._lease_calls.ask_again(time.monotonic())
            self._member_changes.ask_again()

    @handles(Welcome)
    def welcomed(self, message: Welcome) -> None:
        """A neighbour is new or a gap was closed: look up what is unanswered, then ask again."""
        if not self._serving:
            return
        if not self._proposals.open:
            self._open_session(time.monotonic())
        elif message.sender in ("raft-node", "applier"):
            self._recover_unanswered()
        if message.sender == "raft-node":
            self._reads.ask_again()
        elif message.sender == "lessor":
            self._lease_calls.ask_again(time.monotonic())

    def welcome(self, receiver: str, have: int) -> list[int]:
        """A stream opens; what was lost in a gap of it is asked for again, behind the Welcome."""
        if receiver == "raft-node":
            self.loop.call_soon(self._ask_lost)
        return super().welcome(receiver, have)

    def _ask_lost(self) -> None:
        if self._serving and self._proposals.open:
            self._recover_unanswered()
            self._reads.ask_again()

    def _look_for_session(self) -> None:
        with self._reader.view() as view:
            opened = view.session_open(self._session)
        if opened:
            self._session_opened()

    def _recover_unanswered(self) -> None:
        again = recover(self._reader, self._proposals, time.monotonic(), self.observer.found)
        self.count(GatewayMetric.REPROPOSED, again)
        self._reads.wake()

    def _look_at_work(self, now: float) -> None:
        at_work = applier_is_at_work(self._applier_process, now)
        found = self.observer.found
        again = retry_late(self._reader, self._proposals, now, found, at_work=at_work)
        self.count(GatewayMetric.REPROPOSED, again)
        if not self._proposals.open:
            self._open_session(now)
        elif not self._publisher.done:
            self._publisher.start(publish=self._slot == 0)
        self._health.changed()
        self._look_at_version(now)
        self._proposals.tell_mark(now)
        failed = self._reads.failed
        self.count(GatewayMetric.SLOW_READ_INDEXES, self._reads.late(now))
        self.count(GatewayMetric.READ_INDEXES_FAILED, self._reads.failed - failed)
        self._lease_calls.late(now)
        self._wake_physical()
        if len(self._defragments):
            self._defragments.look()
        if self._rests is not None:
            self._rests.look()
        self.metric(GatewayMetric.PENDING, len(self._proposals))
        self.metric(GatewayMetric.SCANS, len(self._scans))
        self._front.look(now, leaderless=self._timeouts.is_leaderless(now))
        self._calls.publish()
        self._slow.look(now)
        self._watching.look(now)
        if self._following.v2 is not None:
            self._following.v2.look()
            self.metric(GatewayMetric.V2_WATCHERS, len(self._following.v2))
        self._following.look()
        # A learner is promoted elsewhere, and serves from then on.
        if now >= self._next_sizes or len(self._scans) or self._status.is_learner:
            self._next_sizes = now + SIZES_SECONDS
            self._refresh()
            self._quota.seen(self._status.db_in_use_bytes)
        self.schedule_flush()

    def _look_at_version(self, now: float) -> None:
        self._cluster_version.look(now, leads=self._slot == 0 and self._status.is_leader)

    def _wake_physical(self) -> None:
        pruned_to = self._status.applier.pruned_to
        waiting, self._physical = self._physical, []
        for revision, call, done in waiting:
            if pruned_to >= revision:
                done()
            elif not call.closed:
                self._physical.append((revision, call, done))

    def stats(self) -> dict[str, Any]:
        """Return what waits here, and for whom."""
        return {
            "pending": len(self._proposals),
            "session": f"{self._session:x}",
            "leader": f"{self._status.raft.leader:x}",
            "connections": self._front.connections,
            "calls": self._calls.open(),
            "watch_streams": self.shm.get(self.name, Cell.METRICS + GatewayMetric.WATCH_STREAMS),
            "watchers": {
                "all": len(self._hub),
                "behind": self._hub.slow,
                "slowest": self._hub.slowest(CURSORS_SHOWN),
            },
        }


def main(context: ActorContext) -> None:
    """Run one gateway of a member."""
    run(Gateway, context)
