"""grpc.health.v1.Health: SERVING once the member is ready."""

from __future__ import annotations

from collections.abc import Callable

from trouped.api.v3.kv import parsed
from trouped.etcdpb.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListResponse
from trouped.kv.errors import Code
from trouped.net.grpc.connection import Call, Method


class HealthService:
    """The methods of grpc.health.v1.Health. Only the service "" (the whole server) is known."""

    def __init__(self, is_ready: Callable[[], bool]) -> None:
        self._is_ready = is_ready
        self._watchers: dict[Call, int] = {}  # the status that each was sent last

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        prefix = b"/grpc.health.v1.Health/"
        return {
            prefix + b"Check": Method.unary(self.check),
            prefix + b"List": Method.unary(self.list_all),
            prefix + b"Watch": Method.server_stream(self.watch),
        }

    def check(self, call: Call, data: bytes) -> None:
        """Answer SERVING or NOT_SERVING; another service's name is NOT_FOUND."""
        request = parsed(HealthCheckRequest, call, data)
        if request is None:
            return
        if request.service:
            call.finish(Code.NOT_FOUND, "unknown service")
        else:
            call.reply(self._now().SerializeToString())

    def list_all(self, call: Call, data: bytes) -> None:
        """Answer the state of every service known: the whole server."""
        response = HealthListResponse()
        response.statuses[""].CopyFrom(self._now())
        call.reply(response.SerializeToString())

    def watch(self, call: Call, data: bytes) -> None:
        """Send the state now and whenever it changes."""
        request = parsed(HealthCheckRequest, call, data)
        if request is None:
            return
        if request.service:
            unknown = HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)
            call.send(unknown.SerializeToString())
            return
        call.on_close = lambda: self._forget(call)
        self._send(call, self._now())

    def changed(self) -> None:
        """Send the state to every watcher that was last sent another."""
        state = self._now()
        for call in [call for call, sent in self._watchers.items() if sent != state.status]:
            self._send(call, state)

    def _send(self, call: Call, state: HealthCheckResponse) -> None:
        self._watchers[call] = state.status
        call.send(state.SerializeToString())

    def _forget(self, call: Call) -> None:
        self._watchers.pop(call, None)

    def _now(self) -> HealthCheckResponse:
        ready = self._is_ready()
        serving = HealthCheckResponse.SERVING if ready else HealthCheckResponse.NOT_SERVING
        return HealthCheckResponse(status=serving)
