"""Coalesces the watches of many clients into one watch at a member for each key range.

A *watcher* is a watch that a client has created at the proxy. A *feed* is a watch that the proxy
has created at the member, and serves one or more watchers. A feed has delivered every event below
its `next` revision.

1. Every new watcher starts with its own feed, so that its `created` response and first revision
   come from the member. Once that feed is *synced* (has caught up), it is merged with the existing
   feed for the same range, and one of the two feeds is cancelled.
2. A merge keeps the feed that is further behind, so that no watcher misses an event. Each watcher
   skips the events that it has already received.
3. A watcher is detached from its feed while its client does not read, or memory is short. It then
   resumes at its first unsent event. Its last sent event may be much
   older, and the revisions in between may have been compacted.
4. If the connection to the member is lost, all feeds resume at another member, transparently to the
   clients.

Only clients with the same credentials share feeds, so the member still enforces permissions.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from trouped.etcdpb.rpc_pb2 import (
    ResponseHeader,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from trouped.kv.errors import LOG_IN_AGAIN, NO_LEADER, TIMEOUTS, Code
from trouped.net.client.upstream import Upstream
from trouped.net.grpc.call import Call
from trouped.net.grpc.client import ClientCall, GrpcClientConnection, Header
from trouped.net.grpc.rpcs import RPCS
from trouped.net.memory.charges import Charge

WHOLE_STREAM: Final = -1
RETRY_SECONDS: Final = 0.1
ASK_AGAIN_SECONDS: Final = 1.0
_RECONNECT_CODES: Final = frozenset({Code.UNAVAILABLE, Code.CANCELED, Code.UNKNOWN, Code.OK})
"""The status codes with which a stream ends when its member has gone; these cause a reconnect."""
_TIMEOUT_TEXTS: Final = frozenset(status.text for status in TIMEOUTS)

Range = tuple[bytes, bytes, bool]
"""A watched range: key, range end, and whether events include the previous value."""


class WatchSink(Protocol):
    """The interface through which a member's watch responses reach one client's Watch stream.

    `Source` calls these methods, and `watches.ClientStream` implements them.
    """

    call: Call

    def watchers(self) -> Iterable[Watcher]:
        """Return the watchers that have not ended, including those that await `created`."""

    def created(self, watcher: Watcher, header: ResponseHeader) -> None:
        """Answer a create request that the member has accepted. This may remove watchers."""

    def relay(self, watcher: Watcher, response: bytes) -> None:
        """Send a member's serialized WatchResponse to one watcher."""

    def send(self, response: bytes) -> None:
        """Send a serialized WatchResponse to the client."""

    def ended(self, watcher: Watcher, response: WatchResponse) -> None:
        """Report to the client that the member has cancelled or rejected a watcher."""

    def waits(self, watcher: Watcher) -> None:
        """Pause a watcher until the client's stream is writable again."""

    def end(self, code: int, text: str) -> None:
        """End the stream with a gRPC status."""


class Watcher:
    """A watch that one client has created at the proxy.

    The client still needs the events from revision `next` on. If `next` is 0, the client needs only
    future events.
    """

    __slots__ = (
        "created",
        "feed",
        "filters",
        "id",
        "next",
        "range",
        "stream",
        "wants_fragments",
        "wants_progress",
    )

    def __init__(self, stream: WatchSink, request: WatchCreateRequest) -> None:
        self.stream = stream
        self.id = request.watch_id  # if 0, the stream assigns one with `created`
        self.range: Range = (request.key, request.range_end, request.prev_kv)
        self.next = request.start_revision
        self.filters = {0, 1}.intersection(request.filters)  # NOPUT equals PUT, NODELETE DELETE
        self.wants_fragments = request.fragment
        self.wants_progress = request.progress_notify
        self.created = False  # whether the client has received the `created` response
        self.feed: Feed | None = None


class Feed:
    """A watch that the proxy has created at a member, and whose events go to all its `watchers`.

    `started` means that the member has confirmed the watch, and `synced` that it has caught up. All
    events below revision `next` have been delivered.
    """

    __slots__ = ("id", "next", "range", "started", "synced", "watchers")

    def __init__(self, identity: int, watched: Range, start: int) -> None:
        self.id = identity
        self.range = watched
        self.next = start
        self.started = False
        self.synced = False
        self.watchers: dict[Watcher, None] = {}


class Source:
    """One Watch stream to a member, shared by all clients with the same `headers` (credentials).

    `strip` removes the namespace prefix from a key. `ended` is called when the last client has
    left. `coalesced` counts the responses that were saved by sharing: a response from the member
    that goes to n watchers adds n - 1.
    """

    def __init__(
        self,
        upstream: Upstream,
        headers: tuple[Header, ...],
        strip: Callable[[bytes], bytes] | None,
        ended: Callable[[], None],
    ) -> None:
        self._upstream = upstream
        self._headers = headers
        self._strip = strip
        self._ended = ended
        self.header = ResponseHeader()
        self.coalesced = 0
        self.feeds: dict[int, Feed] = {}
        self._by_range: dict[Range, list[Feed]] = {}
        self._creating: deque[tuple[Feed, Charge]] = deque()  # awaiting `created`, in order
        self._serial = 0
        self._call: ClientCall | None = None
        self._clients: dict[WatchSink, None] = {}
        self._progress_feeds: list[Feed] | None = (
            None  # feeds covered by the pending progress request
        )
        self._progress_clients: dict[WatchSink, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    # --- clients ------------------------------------------------------------------------------

    def enter(self, client: WatchSink) -> None:
        """Register a client stream, and connect to a member if it is the first."""
        self._clients[client] = None
        if len(self._clients) == 1:
            self._connect()

    def leave(self, client: WatchSink) -> None:
        """Remove a client stream and its watchers."""
        for watcher in client.watchers():
            self.remove(watcher)
        self._progress_clients.pop(client, None)
        self._clients.pop(client, None)
        if not self._clients:
            if self._call is not None:
                self._call.cancel()
            if self._timer is not None:
                self._timer.cancel()  # it would repeat forever, since the call is cancelled
            self._ended()

    def add(self, watcher: Watcher, not_before: Feed | None = None) -> None:
        """Attach a client's watcher to a suitable feed (a watch at the member), or to a new one.

        The member confirms feeds in the order of their IDs. No feed is chosen that it would confirm
        earlier than `not_before`.
        """
        # A feed that has been requested may start before writes that this client has seen.
        is_too_late = not watcher.next and self._call is not None
        for feed in reversed(self._by_range.get(watcher.range, ())):
            if not_before is not None and feed.id < not_before.id:
                break
            same = not feed.started and feed.next == watcher.next and not is_too_late
            if same or (watcher.created and feed.synced and 0 < feed.next <= watcher.next):
                self._join(watcher, feed)
                return
        self._serial += 1
        feed = Feed(self._serial, watcher.range, watcher.next)
        self.feeds[feed.id] = feed
        self._by_range.setdefault(feed.range, []).append(feed)
        self._join(watcher, feed)
        self._create(feed)

    def remove(self, watcher: Watcher) -> None:
        """Detach a watcher from its feed (its watch at the member); cancel an unused feed."""
        feed, watcher.feed = watcher.feed, None
        if feed is not None:
            watcher.next = max(watcher.next, feed.next)
            del feed.watchers[watcher]
            if not feed.watchers:
                self._drop(feed, cancel=True)

    def ask_progress(self, client: WatchSink | None = None) -> None:
        """Send a progress request to the member. If `client` is given, it gets the response."""
        if client is not None:
            self._progress_clients[client] = None
        if self._progress_feeds is None and self._call is not None:
            self._progress_feeds = [feed for feed in self.feeds.values() if feed.started]
            self._send_progress_request()

    def _send_progress_request(self) -> None:
        """Send the pending progress request, and repeat it periodically until it is answered.

        A member ignores progress requests while a watch is catching up.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._progress_feeds is not None and self._call is not None:
            self._send(WatchRequest(progress_request=WatchProgressRequest()))
            self._timer = asyncio.get_running_loop().call_later(
                ASK_AGAIN_SECONDS, self._send_progress_request
            )

    @staticmethod
    def _join(watcher: Watcher, feed: Feed) -> None:
        watcher.feed = feed
        feed.watchers[watcher] = None

    # --- the member ---------------------------------------------------------------------------

    def _connect(self) -> None:
        if self._clients:
            self._upstream.connected(self._begin)

    def _begin(self, connection: GrpcClientConnection | None) -> None:
        if not self._clients or self._call is not None:
            return
        if connection is None:
            asyncio.get_running_loop().call_later(RETRY_SECONDS, self._connect)
            return
        self._call = connection.call(RPCS["Watch/Watch"].path, self, self._headers)
        for feed in self.feeds.values():
            self._create(feed)

    def _send(self, request: WatchRequest) -> None:
        if self._call is not None:
            self._call.send(request.SerializeToString())

    def _create(self, feed: Feed) -> None:
        if self._call is None:
            return  # `_begin` creates all feeds once a member is connected
        # The request stays queued if its client leaves, so that client's charge must not end yet.
        self._creating.append((feed, next(iter(feed.watchers)).stream.call.charge))
        key, end, previous = feed.range
        request = WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=feed.next,
            prev_kv=previous,
            progress_notify=True,
            watch_id=feed.id,
        )
        self._send(WatchRequest(create_request=request))

    def _drop(self, feed: Feed, *, cancel: bool) -> None:
        if self.feeds.pop(feed.id, None) is None:
            return
        others = self._by_range[feed.range]
        others.remove(feed)
        if not others:
            del self._by_range[feed.range]
        if cancel:
            self._send(WatchRequest(cancel_request=WatchCancelRequest(watch_id=feed.id)))

    def on_end(self, code: int, text: str) -> None:
        """Reconnect if the member was lost; for any other error, end the clients' streams."""
        self._call = None
        self._progress_feeds = None
        self._creating.clear()
        if code not in _RECONNECT_CODES or text in (NO_LEADER.text, LOG_IN_AGAIN.text):
            for client in list(self._clients):
                client.end(code, text)
            return
        if text in _TIMEOUT_TEXTS:  # the member could not tell when "now" is
            for client in list(self._clients):
                if not all(watcher.next for watcher in client.watchers()):
                    client.end(code, text)
        for feed in self.feeds.values():
            feed.started = feed.synced = False
        asyncio.get_running_loop().call_later(RETRY_SECONDS, self._connect)

    def on_message(self, message: bytes) -> None:
        """Handle a WatchResponse from the member."""
        response = WatchResponse.FromString(message)
        if response.header.revision:
            self.header = response.header
        if response.created:
            feed, _ = self._creating.popleft()
            if feed.id not in self.feeds:
                return  # all its watchers have left meanwhile
            if response.canceled:
                self._end_feed(feed, response)
            else:
                self._created(feed, response)
        elif response.watch_id == WHOLE_STREAM:
            self._progress(response.header.revision)
        elif (found := self.feeds.get(response.watch_id)) is not None:
            if response.canceled:
                self._end_feed(found, response)
            else:
                self._deliver(found, response, message)

    def _created(self, feed: Feed, response: WatchResponse) -> None:
        revision = response.header.revision
        feed.started = True
        feed.synced = not feed.next or feed.next > revision
        feed.next = feed.next or revision + 1
        for watcher in list(feed.watchers):
            watcher.next = watcher.next or feed.next
            if not watcher.created and watcher.feed is feed:
                watcher.created = True
                watcher.stream.created(watcher, response.header)
        if feed.id in self.feeds:
            self._merge_feeds(feed)

    def _end_feed(self, feed: Feed, response: WatchResponse) -> None:
        """End all client watchers that share a watch which the member has cancelled or rejected."""
        self._drop(feed, cancel=False)
        for watcher in list(feed.watchers):
            if watcher.feed is not feed:
                continue  # its client's stream has just been ended
            watcher.feed = None
            if watcher.created and response.created:
                # The new member rejects the token, so the client must reconnect with a new one.
                watcher.stream.end(Code.UNAVAILABLE, response.cancel_reason)
            else:
                watcher.stream.ended(watcher, response)

    def _deliver(self, feed: Feed, response: WatchResponse, message: bytes) -> None:
        """Deliver a response from the member (events or progress) to each watcher of `feed`."""
        events = response.events
        if self._strip is not None and events:
            for event in events:
                event.kv.key = self._strip(event.kv.key)
                if event.HasField("prev_kv"):
                    event.prev_kv.key = self._strip(event.prev_kv.key)
            message = response.SerializeToString()
        before = feed.next
        last = events[-1].kv.mod_revision if events else response.header.revision
        first = events[0].kv.mod_revision if events else last + 1
        for watcher in list(feed.watchers):
            if not events and not watcher.wants_progress:
                continue
            if not watcher.stream.call.has_room(len(message)):  # rule 3
                watcher.next = max(watcher.next, first)
                self.remove(watcher)
                watcher.stream.waits(watcher)
                continue
            part: bytes | None = message
            if events and (watcher.filters or watcher.next > before):
                part = _filter_for(response, watcher)
            if part is not None:
                watcher.stream.relay(watcher, part)
            watcher.next = max(watcher.next, last + 1)
        self.coalesced += max(0, len(feed.watchers) - 1)
        feed.next = max(feed.next, last + 1)
        feed.synced = feed.synced or last == response.header.revision
        if feed.id in self.feeds:
            self._merge_feeds(feed)

    def _progress(self, revision: int) -> None:
        """Handle a progress response: the member has sent all events up to `revision`."""
        asked, self._progress_feeds = self._progress_feeds or [], None
        for feed in asked:
            feed.next = max(feed.next, revision + 1)
            feed.synced = True
        for feed in asked:
            if feed.id in self.feeds:
                self._merge_feeds(feed)
        for client in list(self._progress_clients):
            feeds = [watcher.feed for watcher in client.watchers()]
            if all(feed is not None and feed.next > revision for feed in feeds):
                del self._progress_clients[client]
                reply = WatchResponse(header=self.header, watch_id=WHOLE_STREAM)
                reply.header.revision = revision
                client.send(reply.SerializeToString())
        for feed in self.feeds.values():
            if feed.started and not feed.synced:
                self._merge_feeds(feed)
        if self._progress_clients:
            self.ask_progress()

    def _merge_feeds(self, feed: Feed) -> None:
        """Merge `feed` with the other watches at the member that cover the same key range.

        Only watches that have caught up are merged. If `feed` has not, the member is asked for its
        progress instead.
        """
        others = [each for each in self._by_range[feed.range] if each is not feed]
        if not others:
            return
        if not feed.synced:
            self.ask_progress()
            return
        for other in others:
            if other.synced:
                first, second = (other, feed) if other.next <= feed.next else (feed, other)
                for watcher in second.watchers:
                    watcher.next = max(watcher.next, second.next)
                    self._join(watcher, first)
                second.watchers = {}
                self._drop(second, cancel=True)
                feed = first


def _filter_for(response: WatchResponse, watcher: Watcher) -> bytes | None:
    """Return the response with only the events that one watcher needs, or None if none are left."""
    kept = [
        event
        for event in response.events
        if event.kv.mod_revision >= watcher.next and int(event.type) not in watcher.filters
    ]
    if not kept:
        return None
    return WatchResponse(header=response.header, events=kept).SerializeToString()


def coalesced_watchers(sources: Iterable[Source]) -> int:
    """Return how many client watchers share another's watch at the member."""
    return sum(len(feed.watchers) - 1 for source in sources for feed in source.feeds.values())
