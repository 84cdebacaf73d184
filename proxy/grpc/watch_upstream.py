"""Watches of many clients as few watches of a member: one for each key or range that is watched.

1. Every new watcher begins with a watch of its own at the member, so that its `created` and its
   first revision are the member's. Once that is *synced* (it has told all there is) its watchers
   join the one there already is for the range, and it is cancelled.
2. A *feed* has told everything below `next`. Watchers join one that is behind them: each passes
   over what it had.
3. Whoever does not read leaves his feed, and begins a new one where he was when he reads again.
4. When the member is lost all feeds go on at another one where they were. Clients notice nothing.

A source is for clients with the same token: the member decides what they may see.
"""

from __future__ import annotations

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
from trouped.kv.errors import NO_LEADER, Code
from trouped.net.grpc.call import Call
from trouped.net.grpc.client import ClientCall, GrpcClientConnection, Header
from trouped.net.grpc.failover_client import Upstream
from trouped.raft.varint import varint

PATH: Final = b"/etcdserverpb.Watch/Watch"
WHOLE_STREAM: Final = -1
RETRY_SECONDS: Final = 0.1
ASK_AGAIN_SECONDS: Final = 1.0
_AGAIN: Final = frozenset({Code.UNAVAILABLE, Code.CANCELED, Code.UNKNOWN, Code.OK})
"""How a stream ends whose member has gone."""

Range = tuple[bytes, bytes, bool]
"""Key, range end and whether previous values are told."""


class WatchSink(Protocol):
    """A client's watch stream, to which a Source delivers responses (watches.ClientStream)."""

    call: Call
    watchers: dict[int, Watcher]

    def send(self, response: bytes) -> None:
        """Send a serialized WatchResponse to the client."""

    def ended(self, watcher: Watcher, response: WatchResponse) -> None:
        """Report to the client that the member has cancelled or rejected a watcher."""

    def waits(self, watcher: Watcher) -> None:
        """Pause a watcher until the client's stream is writable again."""

    def end(self, code: int, text: str) -> None:
        """End the stream with a gRPC status."""


class Watcher:
    """One watcher of a client: it wants events from `next` on; 0 is from now on."""

    __slots__ = ("created", "feed", "filters", "id", "next", "range", "stream", "wants_progress")

    def __init__(self, stream: WatchSink, identity: int, request: WatchCreateRequest) -> None:
        self.stream = stream
        self.id = identity
        self.range: Range = (request.key, request.range_end, request.prev_kv)
        self.next = request.start_revision
        self.filters = frozenset(map(int, request.filters))  # NOPUT is PUT, NODELETE is DELETE
        self.wants_progress = request.progress_notify
        self.created = False  # and the client was told
        self.feed: Feed | None = None


class Feed:
    """One watch of a member. `started` once it is created there."""

    __slots__ = ("id", "next", "range", "started", "synced", "watchers")

    def __init__(self, identity: int, watched: Range, start: int) -> None:
        self.id = identity
        self.range = watched
        self.next = start
        self.started = False
        self.synced = False
        self.watchers: dict[Watcher, None] = {}


class Source:
    """The watches of clients with the same `headers`; a receiver of the member's responses.

    `strip` takes the namespace off a key. `ended` is called when nobody is left. `coalesced` counts
    responses that the member did not have to send.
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
        self._creating: deque[Feed] = deque()  # not answered yet, in the member's order
        self._serial = 0
        self._call: ClientCall | None = None
        self._clients: dict[WatchSink, None] = {}
        self._asked: list[Feed] | None = None  # what the next progress of the stream is about
        self._asking: dict[WatchSink, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    # --- clients ------------------------------------------------------------------------------

    def enter(self, client: WatchSink) -> None:
        """Take a client in."""
        self._clients[client] = None
        if len(self._clients) == 1:
            self._connect()

    def leave(self, client: WatchSink) -> None:
        """Forget a client and its watchers."""
        for watcher in client.watchers.values():
            self.remove(watcher)
        self._asking.pop(client, None)
        self._clients.pop(client, None)
        if not self._clients:
            if self._call is not None:
                self._call.cancel()
            if self._timer is not None:
                self._timer.cancel()  # it would ask for ever: the call has no answers any more
            self._ended()

    def add(self, watcher: Watcher) -> None:
        """Have a watcher told what it wants."""
        for feed in self._by_range.get(watcher.range, ()):
            same = not feed.started and feed.next == watcher.next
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
        """Tell a watcher nothing more."""
        feed, watcher.feed = watcher.feed, None
        if feed is not None:
            watcher.next = max(watcher.next, feed.next)
            del feed.watchers[watcher]
            if not feed.watchers:
                self._drop(feed, cancel=True)

    def ask_progress(self, client: WatchSink | None = None) -> None:
        """Find out how far the member has told everything; a client waits for the answer."""
        if client is not None:
            self._asking[client] = None
        if self._asked is None and self._call is not None:
            self._asked = [feed for feed in self.feeds.values() if feed.started]
            self._ask()

    def _ask(self) -> None:
        """Ask until there is an answer: a member that has not told everything gives none."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._asked is not None and self._call is not None:
            self._send(WatchRequest(progress_request=WatchProgressRequest()))
            self._timer = asyncio.get_running_loop().call_later(ASK_AGAIN_SECONDS, self._ask)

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
        self._call = connection.call(PATH, self, self._headers)
        for feed in self.feeds.values():
            self._create(feed)

    def _send(self, request: WatchRequest) -> None:
        if self._call is not None:
            self._call.send(request.SerializeToString())

    def _create(self, feed: Feed) -> None:
        if self._call is None:
            return  # with all others, when there is a member
        self._creating.append(feed)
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
        """Go on elsewhere (rule 4), or tell the clients why that is no use."""
        self._call = None
        self._asked = None
        self._creating.clear()
        if code not in _AGAIN or text == NO_LEADER.text:
            for client in list(self._clients):
                client.end(code, text)
            return
        for feed in self.feeds.values():
            feed.started = feed.synced = False
        asyncio.get_running_loop().call_later(RETRY_SECONDS, self._connect)

    def on_message(self, message: bytes) -> None:
        """Take a response of the member."""
        response = WatchResponse.FromString(message)
        if response.header.revision:
            self.header = response.header
        if response.created:
            feed = self._creating.popleft()
            if feed.id not in self.feeds:
                return  # everybody has left meanwhile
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
                self._tell(found, response, message)

    def _created(self, feed: Feed, response: WatchResponse) -> None:
        revision = response.header.revision
        feed.started = True
        feed.synced = not feed.next or feed.next > revision
        feed.next = feed.next or revision + 1
        for watcher in feed.watchers:
            watcher.next = watcher.next or feed.next
            if not watcher.created:
                watcher.created = True
                told = WatchResponse(header=response.header, watch_id=watcher.id, created=True)
                watcher.stream.send(told.SerializeToString())
        self._settle(feed)

    def _end_feed(self, feed: Feed, response: WatchResponse) -> None:
        """End all watchers of a feed that the member has ended."""
        self._drop(feed, cancel=False)
        for watcher in list(feed.watchers):
            if watcher.feed is not feed:
                continue  # its client has just been let go
            watcher.feed = None
            if watcher.created and response.created:
                # Another member knows the token no longer: clients come back with a new one.
                watcher.stream.end(Code.UNAVAILABLE, response.cancel_reason)
            else:
                watcher.stream.ended(watcher, response)

    def _tell(self, feed: Feed, response: WatchResponse, message: bytes) -> None:
        """Hand on events, or how far there are none."""
        events = response.events
        if self._strip is not None and events:
            for event in events:
                event.kv.key = self._strip(event.kv.key)
                if event.HasField("prev_kv"):
                    event.prev_kv.key = self._strip(event.prev_kv.key)
            message = response.SerializeToString()
        before = feed.next
        last = events[-1].kv.mod_revision if events else response.header.revision
        for watcher in list(feed.watchers):
            if not events and not watcher.wants_progress:
                continue
            if not watcher.stream.call.writable:  # rule 3; its place is that before this response
                self.remove(watcher)
                watcher.stream.waits(watcher)
                continue
            part: bytes | None = message
            if events and (watcher.filters or watcher.next > before):
                part = _part(response, watcher)
            if part is not None:
                watcher.stream.send(part + b"\x10" + varint(watcher.id))
            watcher.next = max(watcher.next, last + 1)
        self.coalesced += max(0, len(feed.watchers) - 1)
        feed.next = max(feed.next, last + 1)
        feed.synced = feed.synced or last == response.header.revision
        if feed.id in self.feeds:
            self._settle(feed)

    def _progress(self, revision: int) -> None:
        """Know that the member has told everything up to a revision."""
        asked, self._asked = self._asked or [], None
        for feed in asked:
            feed.next = max(feed.next, revision + 1)
            feed.synced = True
        for feed in asked:
            if feed.id in self.feeds:
                self._settle(feed)
        for client in list(self._asking):
            feeds = [watcher.feed for watcher in client.watchers.values()]
            if all(feed is not None and feed.next > revision for feed in feeds):
                del self._asking[client]
                told = WatchResponse(header=self.header, watch_id=WHOLE_STREAM)
                told.header.revision = revision
                client.send(told.SerializeToString())
        for feed in self.feeds.values():
            if feed.started and not feed.synced:
                self._settle(feed)
        if self._asking:
            self.ask_progress()

    def _settle(self, feed: Feed) -> None:
        """Let the feeds of a range become one, if they can (rule 1)."""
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


def _part(response: WatchResponse, watcher: Watcher) -> bytes | None:
    """Return a response with what one watcher wants of it; None if that is nothing."""
    kept = [
        event
        for event in response.events
        if event.kv.mod_revision >= watcher.next and int(event.type) not in watcher.filters
    ]
    if not kept:
        return None
    return WatchResponse(header=response.header, events=kept).SerializeToString()


def coalesced_watchers(sources: Iterable[Source]) -> int:
    """Return how many watchers cost the members nothing."""
    return sum(len(feed.watchers) - 1 for source in sources for feed in source.feeds.values())
