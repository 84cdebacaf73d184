"""The etcdserverpb.Watch service: handles the requests of watch streams and encodes responses.

It keeps these behaviours of etcd (server/etcdserver/api/v3rpc/watch.go):
1. A create request always gets a `created` response. If the request is rejected, the response also
   has `canceled`, watch ID -1 and a reason.
2. Watch IDs that the server assigns count up from 0 and skip IDs in use. A compacted watcher keeps
   its ID until the client cancels it.
3. A cancel request for an unknown ID is ignored, and so is an empty request.
4. A progress request is answered (with watch ID -1) once all of the stream's watchers are synced.
   It is not answered if a watcher waits for a future revision. Progress requests that arrive in one
   event-loop iteration share one response.
5. The response that cancels a compacted watcher has no revision in its header.

Unlike in etcd, a watch without a start revision begins with a linearizable read. If that fails, the
stream ends with Unavailable.
"""

import heapq
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from trouped.api.backend import Backend, View
from trouped.base.varint import varint
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from trouped.kv.auth.state import NOBODY
from trouped.kv.errors import (
    AUTH_OLD_REVISION,
    COMPACTED,
    CORRUPT,
    INVALID_AUTH_TOKEN,
    LOG_IN_AGAIN,
    PERMISSION_DENIED,
    REQUEST_TOO_MANY_REQUESTS,
    USER_EMPTY,
    Code,
    EtcdError,
    Status,
)
from trouped.kv.watch import (
    DUPLICATE_ID,
    NO_DELETE,
    NO_PUT,
    PREV_KV,
    EmptyRangeError,
    Sink,
    Watcher,
    fragments,
    watched_range,
)
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call
from trouped.net.grpc.frames import MALFORMED_MESSAGE, PREFIX

INVALID_ID: Final = -1
WATCHER_BYTES: Final = 1200
"""The memory of a watcher or of a waiting request, apart from its keys."""
OVERHEAD_BYTES: Final = 512 * 1024  # etcd's grpcOverheadBytes
BATCH_BYTES: Final = 64 * 1024
HEADER_BYTES: Final = 64
UNBATCHED_BYTES: Final = 16 * 1024
"""Larger events are queued at once, so that they count before the next stream asks for memory."""
_FILTERS: Final = {WatchCreateRequest.NOPUT: NO_PUT, WatchCreateRequest.NODELETE: NO_DELETE}
_IS_FRAGMENT: Final = b"\x38\x01"  # WatchResponse.fragment


class Hub(Protocol):
    """The gateway's registry of watchers, which reads events and delivers them to the watchers."""

    @property
    def revision(self) -> int:
        """The revision up to which synced watchers have received all events."""

    def revision_now(self) -> int:
        """Return the store's current revision."""

    def add(self, watcher: Watcher) -> int:
        """Register a watcher, and return the store's revision."""

    def remove(self, watcher: Watcher) -> None:
        """Unregister a watcher."""

    def resume(self, sink: Sink) -> None:
        """Resume delivery to the watchers of a stream that was blocked by backpressure."""

    def unsynced(self, watchers: Iterable[Watcher]) -> list[Watcher]:
        """Return the watchers that lack events up to `revision`, or that start after it."""

    def is_behind(self, watcher: Watcher) -> bool:
        """Return whether the watcher may have events that have not been delivered yet."""

    def hurry(self) -> None:
        """Check for new events without delay, because a client is waiting for a response."""


OnDenied = Callable[[Call, tuple[bytes, bytes], Status], None]
"""Called with the key and range end of a watcher that lacks or loses its permission."""
OnLost = Callable[[Call, int, str], None]
"""Called with the code and text of the error for which a watcher is refused or ended."""


class WatchService:
    """The Watch method of etcdserverpb.Watch, and the set of its open streams.

    The gateway calls `tick` periodically to send progress notifications. It calls `after_read`
    after each delivery of events, to answer the clients' pending progress requests.
    """

    def __init__(
        self,
        backend: Backend,
        hub: Hub,
        *,
        max_request_bytes: int,
        progress_seconds: float,
        may_create: Callable[[], bool],
        on_denied: OnDenied,
        on_lost: OnLost,
    ) -> None:
        self.backend = backend
        self.hub = hub
        self.fragment_bytes = max_request_bytes + OVERHEAD_BYTES
        self.streams: dict[WatchStream, None] = {}
        self.waiting: dict[WatchStream, None] = {}  # streams with a pending progress request
        self.on_denied = on_denied
        self.on_lost = on_lost
        self.may_create = may_create
        """Whether the member trusts its data enough for a new watcher."""
        self.new_stream: Callable[[WatchService, Call], WatchStream] = WatchStream
        self._progress_seconds = progress_seconds
        self._due: list[tuple[float, int, weakref.ref[WatchStream]]] = []
        self._serial = 0
        self._now = 0.0

    def watch(self, call: Call) -> WatchStream:
        """Create and register the handler for a new watch stream."""
        stream = self.new_stream(self, call)
        self.streams[stream] = None
        return stream

    def tick(self, now: float) -> None:
        """Send the periodic progress notifications that are due."""
        self._now = now
        due = []  # taken first, because a tiny interval makes a stream due again at once
        while self._due and self._due[0][0] <= now:
            due.append(heapq.heappop(self._due)[2]())
        for stream in due:
            if stream is not None and stream in self.streams:
                stream.notify_progress()
                self.notify_later(stream)

    def notify_later(self, stream: WatchStream) -> None:
        """Schedule a stream's next progress notification, with jitter to spread the load."""
        self._serial += 1
        pause = self._progress_seconds * env.random().uniform(1.0, 1.1)
        heapq.heappush(self._due, (self._now + pause, self._serial, weakref.ref(stream)))

    def recheck_permissions(self) -> None:
        """Cancel all watchers whose user no longer has permission to read the watched range."""
        if self.backend.guard.on:
            for stream in list(self.streams):
                stream.recheck_permissions()

    def after_read(self) -> None:
        """Answer the pending progress requests of streams whose watchers have caught up."""
        for stream in list(self.waiting):
            stream.answer_progress_request()


@dataclass(slots=True)
class _Held:
    """A request that has not been handled yet. `waits` is True until the member has caught up."""

    message: bytes
    waits: bool = False


class WatchStream:
    """One client's watch stream and its watchers.

    It implements `kv.watch.Sink` for events and gRPC's `StreamHandler` for requests.
    """

    def __init__(self, service: WatchService, call: Call) -> None:
        self.call = call
        self._service = service
        self._hub = service.hub
        self._header = service.backend.header
        self._watchers: dict[int, Watcher | None] = {}  # None for a compacted watcher
        self._live = 0  # number of watchers not compacted; cached so that request floods are cheap
        self._next_id = 0
        self._notified = False
        self._out: list[bytes] = []
        self._messages = 0
        self._batch_bytes_left = 0
        self._user = ""
        self._held: deque[_Held] = deque()  # the first waits for a token lookup or a catch-up
        self._is_identifying = False
        self._token_error: Status | None = None  # the error from the token lookup, if any

    @property
    def watcher_count(self) -> int:
        """The number of watchers on this stream. Any thread may read it."""
        return len(self._watchers)

    def watchers_of(self, key: bytes) -> int:
        """Return how many of the stream's watchers cover a key. Any thread may call this."""
        watchers = filter(None, list(self._watchers.values()))
        return sum(one.key <= key and (one.end is None or key < one.end) for one in watchers)

    @property
    def client(self) -> str:
        """The client's address, by which reports of slow watchers name it."""
        return self.call.peer

    # --- requests -----------------------------------------------------------------------------

    def on_message(self, message: bytes) -> None:
        """Handle one WatchRequest, in order, as soon as it has nothing to wait for."""
        try:
            request = WatchRequest.FromString(message)
        except DecodeError:
            self.end()
            self.call.finish(Code.INTERNAL, MALFORMED_MESSAGE)
            return
        if not self.call.charge.add(WATCHER_BYTES + len(message)):
            self.call.cut_off(REQUEST_TOO_MANY_REQUESTS)
            return
        held = _Held(message)
        if request.HasField("create_request"):
            # An earlier request's catch-up does not cover the writes acknowledged since it began.
            backend = self._service.backend
            wait = backend.end_lag if request.create_request.start_revision else backend.catch_up
            held.waits = wait(partial(self._caught_up, held))
        self._held.append(held)
        if len(self._held) == 1:
            self._handle_held()

    def _caught_up(self, held: _Held, failure: Status | None = None) -> None:
        if failure is None:
            held.waits = False
            guarded(self.call, self._handle_held)()
        else:  # etcd's clients resume their watches at another member only after this code
            self.call.cut_off(Status(failure.number, Code.UNAVAILABLE, failure.text))

    def _handle_held(self) -> None:
        """Handle the held requests up to the first that must wait."""
        while self._held and not self._is_identifying and not self.call.closed:
            first = self._held[0]
            request = WatchRequest.FromString(first.message)
            kind = request.WhichOneof("request_union")
            if (kind == "create_request" and not self._resolve_caller()) or first.waits:
                return
            self._held.popleft()
            self.call.charge.remove(WATCHER_BYTES + len(first.message))
            if kind == "create_request":
                self._create(request.create_request)
            elif kind == "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._request_progress()
        if not self._held:
            self._token_error = None

    def on_half_close(self) -> None:
        """Keep the stream open: a client that sends no more requests may still want events."""

    def on_cancel(self) -> None:
        """Remove the stream's watchers, because the call has ended."""
        self.end()

    def on_drain(self) -> None:
        """Resume the watchers that were blocked by backpressure."""
        self._hub.resume(self)

    def end(self) -> None:
        """Unregister the stream and its watchers. This does not end the gRPC call."""
        self._service.streams.pop(self, None)
        self._service.waiting.pop(self, None)
        for watch_id in list(self._watchers):
            self._remove(watch_id)
        self._held.clear()

    def _resolve_caller(self) -> bool:
        """Return True if the caller of a create request is known. Otherwise look its token up.

        It is known if authentication is disabled, or if the lookup of the stream's token has
        already succeeded or failed.
        """
        guard, call = self._service.backend.guard, self.call
        self._hub.revision_now()  # also refreshes the cached users and roles
        if not guard.on or self._token_error is not None or guard.known(call) is not None:
            return True
        self._is_identifying = True
        # Pass `self` instead of the call, so that a failed lookup does not end the stream: it may
        # have other watchers.
        self._service.backend.read(self, self._identify, serializable=True)
        return False

    @property
    def closed(self) -> bool:
        """Whether the call has ended, so that the token lookup is no longer wanted."""
        return self.call.closed

    def _identify(self, view: View, _: object) -> None:
        """Look up the stream's token. If this raises EtcdError, the backend calls `fail`."""
        self._service.backend.guard.caller(self.call, view)
        self._service.backend.soon(guarded(self.call, self._identified))

    def abort(self) -> None:
        """End the stream after an unexpected exception during the token lookup."""
        self.call.abort()

    def fail(self, status: Status) -> None:
        """Record that the token lookup failed, so that the queued create requests are rejected."""
        self._token_error = status
        self._service.backend.soon(guarded(self.call, self._identified))

    def _identified(self) -> None:
        self._is_identifying = False
        self._handle_held()

    def _check_permission(self, request: WatchCreateRequest) -> None:
        """Raise EtcdError unless the caller may read the requested key range."""
        guard = self._service.backend.guard
        if not guard.on:
            return
        if self._token_error is not None:
            raise EtcdError(self._token_error)
        caller = guard.known(self.call) or NOBODY
        guard.state.check(caller, request.key or b"\0", request.range_end, writes=False)
        self._user = caller[0]

    def recheck_permissions(self) -> None:
        """Cancel the watchers whose key range the stream's user may no longer read."""
        state = self._service.backend.guard.state
        status = PERMISSION_DENIED if self._user else USER_EMPTY
        reason = _reason(status)
        for watch_id, watcher in list(self._watchers.items()):
            if watcher is not None and not state.may_read(self._user, watcher.key, watcher.end):
                self._remove(watch_id)
                range_end = b"" if watcher.end == watcher.key + b"\0" else watcher.end or b"\0"
                self._service.on_denied(self.call, (watcher.key, range_end), status)
                self._service.on_lost(self.call, status.code, status.text)
                ended = WatchResponse(watch_id=watch_id, canceled=True, cancel_reason=reason)
                self._send_control(self._hub.revision, ended)

    def _create(self, request: WatchCreateRequest) -> None:
        if not self._service.may_create():
            self._refuse(CORRUPT.code, CORRUPT.text)
            return
        if request.start_revision < 0:
            self._refuse(COMPACTED.code, COMPACTED.text)
            return
        try:
            self._check_permission(request)
        except EtcdError as error:
            self._service.on_denied(self.call, (request.key, request.range_end), error.status)
            is_stale = error.status in (INVALID_AUTH_TOKEN, AUTH_OLD_REVISION)
            guard = self._service.backend.guard
            if is_stale and request.start_revision and guard.may_be_resuming(self.call):
                # Another change has overtaken the login of a client that is resuming its watch.
                # After a refusal, etcd's client would give the watch up.
                self.call.cut_off(LOG_IN_AGAIN)
            else:
                self._refuse(error.status.code, error.status.text, _reason(error.status))
            return
        try:
            interval = watched_range(request.key, request.range_end)
        except EmptyRangeError as error:
            self._refuse(Code.INVALID_ARGUMENT, str(error))
            return
        watch_id = request.watch_id or self._free_id()
        if watch_id in self._watchers:
            self._refuse(Code.INVALID_ARGUMENT, DUPLICATE_ID)
            return
        options = PREV_KV if request.prev_kv else 0
        for chosen in request.filters:
            options |= _FILTERS.get(chosen, 0)
        watcher = Watcher(
            self,
            watch_id,
            interval,
            start=request.start_revision,
            options=options,
            fragment=request.fragment,
            wants_progress=request.progress_notify,
        )
        if not self.call.charge.keep(WATCHER_BYTES + _keys_bytes(watcher)):
            self._refuse(REQUEST_TOO_MANY_REQUESTS.code, REQUEST_TOO_MANY_REQUESTS.text)
            return
        self._watchers[watch_id] = watcher
        self._live += 1
        revision = self._hub.add(watcher)
        self._send_control(revision, WatchResponse(watch_id=watch_id, created=True))
        if request.progress_notify and not self._notified:
            self._notified = True
            self._service.notify_later(self)

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _refuse(self, code: Code, text: str, reason: str = "") -> None:
        self._service.on_lost(self.call, code, text)
        reason = reason or text
        self._send_control(
            self._hub.revision_now(),
            WatchResponse(watch_id=INVALID_ID, created=True, canceled=True, cancel_reason=reason),
        )

    def _cancel(self, watch_id: int) -> None:
        if watch_id not in self._watchers:
            return
        self._remove(watch_id)
        self._send_control(
            self._hub.revision_now(), WatchResponse(watch_id=watch_id, canceled=True)
        )

    def _remove(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id)
        self.call.charge.release(WATCHER_BYTES)
        if watcher is not None:
            self._stop(watcher)

    def _stop(self, watcher: Watcher) -> None:
        self._live -= 1
        self._hub.remove(watcher)
        self.call.charge.release(_keys_bytes(watcher))

    # --- responses ----------------------------------------------------------------------------

    def _send_control(self, revision: int, response: WatchResponse) -> None:
        """Send a response that has no events. It ignores backpressure, so it is never dropped."""
        self.flush()
        self.call.send(self._header(revision) + response.SerializeToString())

    def take(self, watcher: Watcher, revision: int, events: list[bytes], size: int) -> bool:
        """Buffer a watcher's events for sending. Return False if the client is not keeping up."""
        if self._batch_bytes_left <= 0 or size > UNBATCHED_BYTES:
            if self._out:
                self.flush()
            if not self.call.has_room(size):
                return False
            self._batch_bytes_left = BATCH_BYTES
        self._batch_bytes_left -= size + HEADER_BYTES
        watcher.progress = False
        head = self._header(revision) + _watch_id_field(watcher.id)
        if watcher.fragment and size + HEADER_BYTES >= self._service.fragment_bytes:
            *parts, events = fragments(events, HEADER_BYTES, self._service.fragment_bytes)
            for part in parts:
                self._add(head + _IS_FRAGMENT, part, sum(map(len, part)))
                self.flush()
            size = sum(map(len, events))
        self._add(head, events, size)
        if size > UNBATCHED_BYTES:
            self.flush()
        return True

    def _add(self, head: bytes, events: list[bytes], size: int) -> None:
        self._out += PREFIX.pack(0, len(head) + size), head
        self._out += events
        self._messages += 1

    def flush(self) -> None:
        """Send the buffered events. Backpressure is checked again before more are accepted."""
        self._batch_bytes_left = 0
        if self._out:
            data, messages = b"".join(self._out), self._messages
            self._out, self._messages = [], 0
            self.call.send_framed(data, messages)

    def compacted(self, watcher: Watcher, compact_revision: int, reason: str = "") -> None:
        """Cancel a watcher because the revisions that it needs have been compacted."""
        self._service.on_lost(self.call, COMPACTED.code, reason or COMPACTED.text)
        if self._watchers.get(watcher.id) is watcher:  # an earlier response may have ended the call
            self._watchers[watcher.id] = None
            self._stop(watcher)
        self._send_control(
            0,
            WatchResponse(
                watch_id=watcher.id,
                canceled=True,
                compact_revision=compact_revision,
                cancel_reason=reason,
            ),
        )

    # --- progress -----------------------------------------------------------------------------

    def _request_progress(self) -> None:
        """Queue a progress request, to be answered after the watch hub has next read events.

        Several pending requests get one response.
        """
        if self._live:
            self._service.waiting[self] = None
            self._hub.hurry()

    def answer_progress_request(self) -> None:
        """Answer the pending progress request, if all watchers have caught up."""
        unsynced = self._hub.unsynced(filter(None, self._watchers.values()))
        if any(map(self._hub.is_behind, unsynced)):
            return
        del self._service.waiting[self]
        if self._live and not unsynced:
            self._send_control(self._hub.revision, WatchResponse(watch_id=INVALID_ID))

    def notify_progress(self) -> None:
        """Send progress to each `progress_notify` watcher that had no events in this interval."""
        for watcher in self._watchers.values():
            if watcher is None or not watcher.wants_progress:
                continue
            if watcher.progress and not self._hub.unsynced([watcher]):
                self._send_control(self._hub.revision, WatchResponse(watch_id=watcher.id))
            watcher.progress = True


def _keys_bytes(watcher: Watcher) -> int:
    return len(watcher.key) + len(watcher.end or b"")


@lru_cache(maxsize=4096)
def _watch_id_field(watch_id: int) -> bytes:
    """Encode WatchResponse.watch_id. Most streams number their watchers from 0."""
    return b"\x10" + varint(watch_id)


def _reason(status: Status) -> str:
    """Format a gRPC status as Go prints it."""
    name = "".join(word.capitalize() for word in status.code.name.split("_"))
    return f"rpc error: code = {name} desc = {status.text}"
