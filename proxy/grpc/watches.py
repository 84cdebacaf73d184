"""The client-facing side of the proxy's Watch RPC. watch_upstream.py has the member-facing side."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from google.protobuf.message import DecodeError

from trouped.etcdpb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from trouped.kv.errors import Code
from trouped.kv.watch import DUPLICATE_ID
from trouped.net.client.upstream import Upstream
from trouped.net.grpc.client import Header
from trouped.net.grpc.connection import Call
from trouped.net.grpc.frames import MALFORMED_MESSAGE
from trouped.net.grpc.interceptors import HAS_LEADER
from trouped.proxy.grpc.namespace import Namespace
from trouped.proxy.grpc.watch_upstream import Source, Watcher

INVALID_ID = -1


class Watches:
    """The proxy's implementation of the Watch RPC."""

    def __init__(self, upstream: Upstream, namespace: Namespace | None) -> None:
        self._upstream = upstream
        self.namespace = namespace
        self.sources: dict[tuple[Header, ...], Source] = {}
        self._coalesced = 0  # counted by sources that have since closed

    @property
    def events_coalesced(self) -> int:
        """The number of watch responses that members did not have to send, thanks to coalescing.

        A response that the proxy relays to n client watchers counts as n - 1.
        """
        return self._coalesced + sum(source.coalesced for source in self.sources.values())

    def open(self, call: Call) -> ClientStream:
        """Return the handler of a client's new stream."""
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
    """One client's Watch stream, with its watchers by id."""

    def __init__(self, call: Call, source: Source, namespace: Namespace | None) -> None:
        self.call = call
        self.watchers: dict[int, Watcher] = {}
        self._source = source
        self._namespace = namespace
        self._next_id = 0
        self._waiting: dict[Watcher, None] = {}  # until the client reads again
        source.enter(self)

    def on_message(self, message: bytes) -> None:
        """Handle a WatchRequest: create, cancel or progress."""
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
            reply = WatchResponse(header=self._source.header, watch_id=identity, canceled=True)
            self.send(reply.SerializeToString())

    def send(self, response: bytes) -> None:
        """Send a serialized WatchResponse to the client."""
        self.call.send(response)

    def ended(self, watcher: Watcher, response: WatchResponse) -> None:
        """Report to the client that the member has cancelled or rejected a watcher."""
        del self.watchers[watcher.id]
        reply = WatchResponse()
        reply.CopyFrom(response)
        reply.created = not watcher.created
        reply.watch_id = watcher.id if watcher.created else INVALID_ID
        self.send(reply.SerializeToString())

    def waits(self, watcher: Watcher) -> None:
        """Pause a watcher until the client's stream is writable again."""
        self._waiting[watcher] = None

    def end(self, code: int, text: str) -> None:
        """End the stream with a gRPC status."""
        self.on_cancel()
        self.call.finish(code, text)

    def on_half_close(self) -> None:
        """Keep the stream open: a client that sends no more requests may still want events."""

    def on_cancel(self) -> None:
        """Remove all of the stream's watchers."""
        self._source.leave(self)
        self.watchers = {}
        self._waiting = {}

    def on_drain(self) -> None:
        """Resume the watchers that were paused by backpressure."""
        waiting, self._waiting = self._waiting, {}
        for watcher in waiting:
            self._source.add(watcher)
