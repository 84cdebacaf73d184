"""Attaches the audit log to every way in which a request reaches a gateway."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from trouped.actors.gateway.audit.grpc_calls import CallAudit
from trouped.actors.gateway.audit.http_requests import RequestAudit
from trouped.actors.gateway.audit.lines import PrefixFilter
from trouped.actors.gateway.audit.log import AuditLog
from trouped.actors.gateway.audit.membership import MembershipAudit
from trouped.actors.gateway.audit.sender import Sender
from trouped.actors.gateway.http.endpoints import MemberEndpoints
from trouped.actors.gateway.resources import Resources
from trouped.api.v3.watch import WatchService
from trouped.kv.cluster import Member
from trouped.net.grpc.call import Method
from trouped.net.http.routes import HttpRoutes
from trouped.storage.read.reader import Reader
from trouped.transport.local.run_directory import AUDIT_SOCKET


def attach_audit_log(
    resources: Resources,
    reader: Reader,
    router: Mapping[bytes, Method],
    watch: WatchService,
    endpoints: MemberEndpoints,
) -> None:
    """Start to record requests. Call this once all other handlers and routes are in place."""
    actor, guard = resources.actor, resources.guard
    config, path = actor.context.config, actor.context.run_dir / AUDIT_SOCKET
    sender = Sender(path, actor.shm, actor.name, actor.log, actor.loop.call_later)
    log = AuditLog(PrefixFilter(config.audit_log_prefix), sender.send, actor.loop.call_soon)
    calls = CallAudit(log, guard, by_certificate=config.client_cert_auth)
    calls.observe(router)
    watch.on_denied = calls.watch_denied
    add_routes = endpoints.add_more

    def observe_and_add(routes: HttpRoutes) -> None:
        routes.observe = RequestAudit(log, guard).observe
        add_routes(routes)

    def members() -> Sequence[Member]:
        with reader.view() as view:
            return view.members()

    endpoints.add_more = observe_and_add
    if resources.slot == 0:
        MembershipAudit(log, members, actor.loop.call_later)
