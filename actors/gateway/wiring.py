"""Builds the components of a gateway once its database is open, and starts the listeners.

This module only connects objects to each other. `_services` lists the gRPC services, and `_router`
the chain of interceptors.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING

from trouped.actors.gateway.admin.passwords import Passwords
from trouped.actors.gateway.admin.token_upkeep import AgesFile, TokenUpkeep
from trouped.actors.gateway.backend import GatewayBackend
from trouped.actors.gateway.client_calls import ClientCalls
from trouped.actors.gateway.client_errors import ClientErrors
from trouped.actors.gateway.dispatcher import LocalDispatcher
from trouped.actors.gateway.http.debug_access import DebugAccess
from trouped.actors.gateway.http.endpoints import MemberEndpoints
from trouped.actors.gateway.kv.hot_sampler import HotSampler
from trouped.actors.gateway.kv.lease_calls import lease_clock
from trouped.actors.gateway.kv.recent_renewals import RecentRenewals
from trouped.actors.gateway.open_calls import OpenCalls
from trouped.actors.gateway.resources import Resources
from trouped.actors.gateway.session import Session
from trouped.actors.gateway.startup import Startup
from trouped.actors.gateway.traced_calls import TracedCalls
from trouped.actors.gateway.vitals import GatewayVitals
from trouped.actors.gateway.watch.commit_subscription import CommitSubscription
from trouped.actors.gateway.watch.hub import WatchHub
from trouped.actors.gateway.watch.services import WatchServices
from trouped.actors.metrics.grpc_counts import CallCounts
from trouped.actors.metrics.health_counts import CheckCounts
from trouped.actors.metrics.memory import ActorMemory
from trouped.actors.metrics.request import EXTENSIVE, RequestTimes
from trouped.actors.peering.joining import promotes_itself
from trouped.actors.shared.sqlite_wal_reset import long_reads_rest
from trouped.api.auth.admin_only import require_root
from trouped.api.auth.tokens import SimpleTokens
from trouped.api.v3.auth import AuthService
from trouped.api.v3.cluster import ClusterService
from trouped.api.v3.health import HealthService
from trouped.api.v3.kv import KvService
from trouped.api.v3.lease import LeaseService, min_ttl_seconds
from trouped.api.v3.maintenance import MaintenanceService
from trouped.base.actor_config import ActorConfig
from trouped.environment import env
from trouped.faults.verbs import ALARM_MARKER
from trouped.net.grpc.connection import Method
from trouped.net.grpc.interceptors import HeaderCheck
from trouped.net.grpc.router import Interceptor, build_router
from trouped.net.grpc.rpcs import RPCS
from trouped.net.http.routes import HttpRoutes
from trouped.storage.db.database import exists
from trouped.storage.fs.presence import matching
from trouped.storage.read.key_count import KeyCount
from trouped.storage.read.reader import Reader

if TYPE_CHECKING:
    from trouped.actors.gateway.audit.wiring import Audit
    from trouped.actors.gateway.faults.injector import ClientFaults
    from trouped.actors.gateway.http.debug_actors import DebugRoutes
    from trouped.actors.gateway.kv.write_queue import Receiver
    from trouped.actors.gateway.migration.dispatcher import MigrationDispatcher
    from trouped.actors.gateway.v2.routes import V2Routes
    from trouped.actors.metrics.collector import MemberCollector
    from trouped.kv.store import Deferred


@dataclass(slots=True)
class Components:
    """The parts of a serving gateway that its message handlers and timers call."""

    backend: GatewayBackend
    local: LocalDispatcher
    hub: WatchHub
    session: Session
    startup: Startup
    watches: WatchServices
    subscription: CommitSubscription
    token_upkeep: TokenUpkeep | None
    call_counts: CallCounts
    calls: ClientCalls
    open_calls: OpenCalls
    traces: TracedCalls
    hot: HotSampler
    renewals: RecentRenewals
    vitals: GatewayVitals
    client_faults: ClientFaults | None
    request_times: RequestTimes
    audit: Audit | None


def open_database(resources: Resources) -> Reader | None:
    """Open the database, or return None if it does not exist or does not list this member yet.

    A member that is joining a cluster has nothing to serve until its database lists it as a member.
    """
    status = resources.status
    if not (status.member_id and status.cluster_id and exists(resources.directory)):
        return None
    reader = Reader(resources.directory, long_reads_rest(resources.actor.shm))
    with reader.view() as view:
        if any(member.id == status.member_id for member in view.members()):
            return reader
    reader.close()
    return None


def wire(resources: Resources, reader: Reader, schedule_reads: Callable[[], None]) -> Components:
    """Build all components on top of an open database, and start to accept connections.

    Connections are required arguments, so that the type checker finds a missing one. Where two
    components need each other, the earlier one gets a function that looks the later one up.
    """

    def deliver_deferred(op: int, request: bytes, answer: Receiver, result: Deferred) -> None:
        backend.deliver_deferred(op, request, answer, result)

    def subscribe_soon() -> None:
        actor.loop.call_soon(subscription.subscribe_if_needed)

    actor, status = resources.actor, resources.status
    config = actor.context.config
    reader.keep_scan_connection()
    status.refresh(reader)
    hot = HotSampler(resources.guard, actor.loop)
    renewals = RecentRenewals(hot.user_of, lease_clock)
    local = LocalDispatcher(resources, reader, schedule_reads, deliver_deferred, renewals)
    migration = _migration(resources, local)
    backend = GatewayBackend(resources, local, migration or local)
    passwords = Passwords(config.bcrypt_cost, actor.loop, actor.log)
    audit = _audit(resources, reader)
    errors = ClientErrors(hot.client_of)
    on_denied = audit.calls.watch_denied if audit else lambda *_: None
    watches = WatchServices(resources, backend, subscribe_soon, on_denied, errors.add)
    startup = Startup(resources, backend, passwords, audit.root_created if audit else None)
    is_published = startup.publisher.is_known()
    faults = _client_faults(resources, backend, watches)
    services = _services(config, backend, startup.health, passwords, watches, errors)
    open_calls = OpenCalls(resources.guard, reader, lambda: status.applier.auth, backend.soon)
    router = _router(services, backend, migration, faults, hot, open_calls, audit)
    counted = {rpc.path: router[rpc.path] for rpc in RPCS.values() if rpc.service in services}
    times = RequestTimes(
        actor.shm,
        actor.name,
        counted,
        lambda: local.proposals.txns,
        resources.slow_requests.take_answered,
        backend.scans.take_durations,
        extensive=config.metrics == EXTENSIVE,
    )

    v2 = _v2(resources, backend, subscribe_soon) if config.enable_v2 else None
    subscription = CommitSubscription(resources.shared, status, local.reads, watches.hub, v2)
    components = Components(
        backend=backend,
        local=local,
        hub=watches.hub,
        session=Session(resources, local, startup.session_opened),
        startup=startup,
        watches=watches,
        subscription=subscription,
        token_upkeep=_token_upkeep(resources, backend, has_run=is_published),
        call_counts=CallCounts(actor.shm, actor.name, counted),
        calls=ClientCalls(actor.shm, actor.name, counted, int if v2 is None else v2.key_requests),
        open_calls=open_calls,
        traces=TracedCalls(actor, router),
        client_faults=faults,
        hot=hot,
        renewals=renewals,
        vitals=GatewayVitals(
            status,
            counted,
            watches,
            errors,
            hot,
            resources.listeners,
            backend.local.proposals,
            env.monotonic(),
        ),
        request_times=times,
        audit=audit,
    )
    resources.listeners.begin(
        actor.loop,
        router,
        HeaderCheck(status),
        _http_endpoints(resources, components, passwords, v2, audit),
        backend,
        errors,
        holds=not is_published,
    )
    startup.listen_if_protected()
    return components


def _migration(resources: Resources, local: LocalDispatcher) -> MigrationDispatcher | None:
    with local.reader.view() as view:
        if not (resources.actor.context.config.follow or view.migration().is_copy):
            return None
    from trouped.actors.gateway.migration.dispatcher import MigrationDispatcher

    return MigrationDispatcher(resources, local)


def _services(
    config: ActorConfig,
    backend: GatewayBackend,
    health: HealthService,
    passwords: Passwords,
    watches: WatchServices,
    errors: ClientErrors,
) -> dict[str, object]:
    """Return the services that every member has. Only their calls are counted in metrics."""
    min_ttl = min_ttl_seconds(config.heartbeat_interval_ms, config.election_timeout_ms)
    return {
        "KV": KvService(
            backend, max_txn_ops=config.max_txn_ops, max_request_bytes=config.max_request_bytes
        ),
        "Watch": watches.watch,
        "Lease": LeaseService(backend, min_ttl=min_ttl, on_lost=errors.add),
        "Cluster": ClusterService(backend),
        "Maintenance": MaintenanceService(backend),
        "Auth": AuthService(
            backend, passwords, must_stay_on=bool(config.initial_root_password_file)
        ),
        "Lock": watches.lock,
        "Election": watches.election,
        "Health": health,
    }


def _router(
    services: dict[str, object],
    backend: GatewayBackend,
    migration: MigrationDispatcher | None,
    faults: ClientFaults | None,
    hot: HotSampler,
    open_calls: OpenCalls,
    audit: Audit | None,
) -> dict[bytes, Method]:
    """Put the chain of interceptors in front of the services' handlers.

    A call that has passed `HeaderCheck` goes through the chain from top to bottom. A feature that
    is off, or that ignores the call's RPC, is not in its path.
    """
    migrate = None
    if migration is not None:
        from trouped.actors.gateway.migration.control import MigrationControl
        from trouped.actors.gateway.migration.services import MigrationServices

        services = services | {"Follow": MigrationControl(backend, migration)}
        migrate = MigrationServices(migration).intercept
    chain: list[Interceptor | None] = [
        # First, so that it can describe a request that any later step refuses.
        audit.calls.intercept if audit else None,
        # Counts requests as they arrive, whether or not they succeed.
        hot.intercept,
        # Before any step that can hold a call back.
        open_calls.intercept,
        # Before anything takes effect, here or at a migration's source.
        faults.breakpoints if faults else None,
        faults.calls.intercept if faults else None,
        # Before the root check, which would admit every client until the users are copied.
        migrate,
        # Last, so that no delay separates the check from the handler.
        partial(require_root, backend),
    ]
    return build_router(services, list(filter(None, chain)), audit.calls.observe if audit else None)


def _client_faults(
    resources: Resources, backend: GatewayBackend, watches: WatchServices
) -> ClientFaults | None:
    context = resources.actor.context
    # An alarm that an earlier run has injected must be disarmed in any case.
    markers = matching(context.data_dir / "member", f"{ALARM_MARKER}*")
    if not (context.config.enable_faults or markers):
        return None
    from trouped.actors.gateway.faults.injector import ClientFaults

    return ClientFaults(resources, backend, watches.watch)


def _audit(resources: Resources, reader: Reader) -> Audit | None:
    if not resources.actor.context.config.audit_log:
        return None
    from trouped.actors.gateway.audit.wiring import Audit

    return Audit(resources, reader)


def _token_upkeep(
    resources: Resources, backend: GatewayBackend, *, has_run: bool
) -> TokenUpkeep | None:
    actor, guard = resources.actor, resources.guard
    if not isinstance(guard.tokens, SimpleTokens):
        return None
    file = AgesFile(actor.context.data_dir, actor.name, actor.log)
    upkeep = TokenUpkeep(guard, guard.tokens, backend.reader, backend.local.proposals, file)
    upkeep.restore(env.boottime_ns() / 1e9, has_run=has_run)
    return upkeep


def _http_endpoints(
    resources: Resources,
    components: Components,
    passwords: Passwords,
    v2: V2Routes | None,
    audit: Audit | None,
) -> MemberEndpoints:
    """Build the health, metrics and debug endpoints. The last two are imported on first use."""
    actor, backend = resources.actor, components.backend
    config = actor.context.config
    keys = KeyCount(resources.directory)
    memory = ActorMemory(actor.shm, actor.loop, keys.refresh)

    @cache
    def collector() -> MemberCollector:
        from trouped.actors.metrics.collector import MemberCollector
        from trouped.actors.metrics.findings import FindingsMetric

        return MemberCollector(
            actor.shm,
            resources.status,
            components.call_counts.total,
            memory.pss_bytes,
            keys=keys.known,
            findings=FindingsMetric(actor.context.run_dir, actor.loop, actor.log).families,
            gates=config.feature_gates,
            extensive=config.metrics == EXTENSIVE,
        )

    @cache
    def debug() -> DebugRoutes:
        from trouped.actors.gateway.http.debug_actors import DebugRoutes

        return DebugRoutes(actor.context.run_dir, actor.loop)

    def refresh() -> None:
        resources.status.refresh(backend.reader)
        components.request_times.count()

    def is_joining() -> bool:
        return resources.status.is_ordinary_learner and promotes_itself(actor.context)

    return MemberEndpoints(
        resources.readiness.gated(backend.probe, is_joining),
        backend.reader,
        resources.status,
        collector,
        actor.count,
        CheckCounts(actor.shm, actor.name),
        debug,
        memory.when_fresh,
        refresh=refresh,
        access=DebugAccess(
            config, resources.guard, passwords, backend.reader, backend.local.read, actor.loop
        ),
        add_key_routes=partial(_add_key_routes, resources),
        add_v2=None if v2 is None else v2.add_to,
        observe=audit.requests.observe if audit else None,
    )


def _add_key_routes(resources: Resources, routes: HttpRoutes, on_metrics_url: bool) -> None:
    from trouped.actors.gateway.http.debug_keys import KeyRoutes

    actor = resources.actor
    keys = KeyRoutes(actor.context.run_dir, resources.directory, actor.loop, resources.gate)
    keys.add_to(routes, on_metrics_url=on_metrics_url)


def _v2(
    resources: Resources, backend: GatewayBackend, on_first_watch: Callable[[], None]
) -> V2Routes:
    from trouped.actors.gateway.v2.routes import V2Routes
    from trouped.actors.gateway.v2.stats import V2Stats

    actor, status = resources.actor, resources.status
    stats = V2Stats(actor.shm, actor.context.member_name, backend.reader, status)
    return V2Routes(
        backend,
        backend.reader,
        status,
        stats,
        actor.count,
        resources.memory,
        resources.gate,
        unguarded=actor.context.config.unsafe_v2_without_users,
        on_first_watch=on_first_watch,
    )
