"""What a gateway serves from its watch hub: Watch, and Lock and Election, which wait by it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from trouped.actors.gateway.watch.hub import WatchHub
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.actors.shared.layout import GatewayMetric
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.api.backend import Backend
from trouped.api.v3.election import ElectionService
from trouped.api.v3.lock import LockService
from trouped.api.v3.watch import WatchService
from trouped.base.actor_config import ActorConfig
from trouped.net.grpc.connection import Method
from trouped.storage.read.events import EventReader


class WatchServices:
    """Hub and services of one gateway. `metric(word, value)` writes a GatewayMetric."""

    def __init__(
        self,
        backend: Backend,
        status: SharedMemberStatus,
        shared: GatewayStateWriter,
        metric: Callable[[int, int], None],
        *,
        directory: Path,
        call_soon: Callable[[Callable[[], None]], Any],
        call_later: Callable[[float, Callable[[], None]], Any],
        config: ActorConfig,
        events_before: int,
    ) -> None:
        self._status = status
        self._shared = shared
        self._metric = metric
        self._events_before = events_before
        hub = self.hub = WatchHub(EventReader(directory), call_soon, call_later)
        self._watch = WatchService(
            backend,
            hub,
            max_request_bytes=config.max_request_bytes,
            progress_seconds=config.watch_progress_notify_interval_seconds,
        )
        self._lock = LockService(backend, hub)
        self._election = ElectionService(backend, hub)
        hub.turned = self._watch.turned
        hub.users_changed = backend.guard.look
        backend.guard.changed = self._watch.look_at_users
        hub.holds = self._hold_pruning

    def _hold_pruning(self, revision: int) -> None:
        self._shared.unread_revision = revision

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        return self._watch.methods() | self._lock.methods() | self._election.methods()

    def look(self, now: float) -> None:
        """Do what is due; what messages should have told of new revisions is on the board too."""
        hub = self.hub
        if self._status.revision > hub.revision:
            hub.notice()
        self._watch.tick(now)
        metric = self._metric
        metric(GatewayMetric.WATCHERS, len(hub))
        metric(GatewayMetric.WATCH_STREAMS, len(self._watch.streams))
        metric(GatewayMetric.SLOW_WATCHERS, hub.slow)
        metric(GatewayMetric.WATCH_EVENTS, self._events_before + hub.events)
