"""The clients' side of watches that go through a proxy; the members' side is watch_upstream.py."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from google.protobuf.message import DecodeError

from trouped.etcdpb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from trouped.kv.errors import Code
from trouped.kv.watch import DUPLICATE_ID
from trouped.net.grpc.client import Header
from trouped.net.grpc.connection import Call, Method
from trouped.net.grpc.failover_client import Upstream
from trouped.net.grpc.frames import MALFORMED_MESSAGE
from trouped.net.grpc.interceptors import HAS_LEADER
from trouped.proxy.grpc.namespace import Namespace
from trouped.proxy.grpc.watch_upstream import PATH, Source, Watcher

INVALID_ID = -1


class Watches:
    """The method Watch of a proxy."""

    def __init__(self, upstream: Upstream, namespace: Namespace | None) -> None:
        self._upstream = upstream
        self.namespace = namespace
        self.sources: dict[tuple[Header, ...], Source] = {}
        self._coalesced = 0  # by sources that are gone

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        return {PATH: Method.stream(self._open)}

    @property
    def events_coalesced(self) -> int:
        """How many responses went to clients that no member had to send."""
        return self._coalesced + sum(source.coalesced for source in self.sources.values())

    def _open(self, call: Call) -> ClientStream:
        headers = cast("tuple[Header, ...]", call.identity or ())
        if call.needs_leader:
            headers = (*headers, (HAS_LEADER, b"true"))
        source = self.sources.get(headers)
        if source is None:
            strip = None if self.namespace is None else self.namespace.strip
            source = Source(self._upstream, headers, strip, self._forget(headers))
            self.sources[headers] = source
        return ClientStream(call, source, self.namespace)

    def _forget(self, headers: tuple[Header, ...]) -> Callable[[], None]:
        def forget() -> None:
            self._coalesced += self.sources.pop(headers).coalesced

        return forget


class ClientStream:
    """One client's stream of watchers."""

    def __init__(self, call: Call, source: Source, namespace: Namespace | None) -> None:
        self.call = call
        self.watchers: dict[int, Watcher] = {}
        self._source = source
        self._namespace = namespace
        self._next_id = 0
        self._waiting: dict[Watcher, None] = {}  # until the client reads again
        source.enter(self)

    def on_message(self, message: bytes) -> None:
        """Take a request."""
        try:
            request = WatchRequest.FromString(message)
        except DecodeError:
            self.end(Code.INTERNAL, MALFORMED_MESSAGE)
            return
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            self._cancel(request.cancel_request.watch_id)
        elif kind == "progress_request" and self.watchers:
            self._source.ask_progress(self)

    def _create(self, request: WatchCreateRequest) -> None:
        identity = request.watch_id
        if not identity:
            while self._next_id in self.watchers:
                self._next_id += 1
            identity = self._next_id
            self._next_id += 1
        if identity in self.watchers:
            refused = WatchResponse(
                header=self._source.header,
                watch_id=INVALID_ID,
                created=True,
                canceled=True,
                cancel_reason=DUPLICATE_ID,
            )
            self.send(refused.SerializeToString())
            return
        if self._namespace is not None:
            request.key, request.range_end = self._namespace.interval(
                request.key, request.range_end
            )
        watcher = self.watchers[identity] = Watcher(self, identity, request)
        self._source.add(watcher)

    def _cancel(self, identity: int) -> None:
        watcher = self.watchers.pop(identity, None)
        if watcher is not None:
            self._waiting.pop(watcher, None)
            self._source.remove(watcher)
            told = WatchResponse(header=self._source.header, watch_id=identity, canceled=True)
            self.send(told.SerializeToString())

    def send(self, response: bytes) -> None:
        """Send a response."""
        self.call.send(response)

    def ended(self, watcher: Watcher, response: WatchResponse) -> None:
        """Tell that the member has ended a watcher, or refused it."""
        del self.watchers[watcher.id]
        told = WatchResponse()
        told.CopyFrom(response)
        told.created = not watcher.created
        told.watch_id = watcher.id if watcher.created else INVALID_ID
        self.send(told.SerializeToString())

    def waits(self, watcher: Watcher) -> None:
        """Have a watcher go on when the client reads again."""
        self._waiting[watcher] = None

    def end(self, code: int, text: str) -> None:
        """End the stream."""
        self.on_cancel()
        self.call.finish(code, text)

    def on_half_close(self) -> None:
        """Go on: events may be all the client is interested in."""

    def on_cancel(self) -> None:
        """Forget the watchers."""
        self._source.leave(self)
        self.watchers = {}
        self._waiting = {}

    def on_drain(self) -> None:
        """Go on with the watchers that found no room."""
        waiting, self._waiting = self._waiting, {}
        for watcher in waiting:
            self._source.add(watcher)
