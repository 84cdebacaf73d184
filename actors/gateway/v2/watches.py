"""Watches of the v2 API: long polls and streams, told what the database has of events.

Rules:
1. Messages only wake: what is told is read from the table of events, so no watch misses one
   because an actor died, and none is told twice.
2. A watch whose next event could have been forgotten is ended, and so is a stream that nobody
   reads: clients then ask again, with the index they have come to.
3. Who watches a path hears of that path; of what is below it with `recursive`, unless that is
   hidden from there; and of a directory above it that is gone.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from typing import Any, Final

from trouped.api.v2.form import Parameters
from trouped.api.v2.keys import JSON
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.rows import EVENTS_KEPT, EVENTS_TOLD, REFRESH, REMOVED_DIRECTORY
from trouped.kv.v2.text import event_line
from trouped.net.http.http1 import Request, Response
from trouped.storage.read.reader import Reader

READ_EVENTS: Final = 500
BURST_BYTES: Final = 8 << 20
"""So much a stream may be told at once: nothing is sent before all that has happened is told."""


class Watch:
    """One watch; it is told events from `since` on."""

    __slots__ = ("burst", "path", "poll", "recursive", "request", "since", "stream")

    def __init__(self, request: Request, path: bytes, since: int, parameters: Parameters) -> None:
        self.request = request
        self.path = path
        self.since = since
        self.recursive = parameters.recursive
        self.stream = parameters.stream
        self.poll = -1  # the one in which it was told something last, and how many bytes
        self.burst = 0

    def wants(self, path: bytes, kind: int) -> bool:
        """Tell whether an event at a path is for this watch."""
        if kind == REFRESH:
            return False
        own = self.path
        if path == own:
            return True
        if path.startswith(own + b"/"):
            return self.recursive and b"/_" not in path[len(own) :]
        return kind == REMOVED_DIRECTORY and own.startswith(path + b"/")


class V2Watches:
    """All watches of one gateway."""

    def __init__(
        self,
        reader: Reader,
        index: Callable[[], int],
        refused: Callable[[], bool],
        asked: Callable[[], None] = lambda: None,
    ) -> None:
        """`index()` is the store's as the board tells it, 0 if unknown.

        `refused()` tells whether nobody is to be told anything any more; `asked()` is called for
        each watch.
        """
        self._asked = asked
        self._refused = refused
        self._reader = reader
        self._index = index
        self._watches: dict[Watch, None] = {}
        self._of_path: dict[bytes, list[Watch]] = {}
        self._paths: list[bytes] = []  # in order: those below a directory are neighbours
        self._looks = 0
        self._seen = 0  # every watch was told what there is up to here

    def __len__(self) -> int:
        return len(self._watches)

    def add(
        self, request: Request, view: Any, path: bytes, parameters: Parameters, lines: bytes
    ) -> None:
        """See api.v2.keys.Watches."""
        self._asked()
        reads = view.v2()
        index = reads.index()
        since = parameters.wait_index or index + 1
        oldest = max(1, index - EVENTS_TOLD + 1)
        if since < oldest:
            cause = b"the requested history has been cleared [%d/%d]" % (oldest, since)
            raise V2Error(V2Code.EVENT_CLEARED, cause)
        if not self._watches:
            self._seen = index
        watch = Watch(request, path, since, parameters)
        request.begin(Response(200, content_type=JSON, lines=lines))
        if since <= index:
            for number, name, kind in reads.events(since, index):
                if watch.wants(name, kind):
                    self._tell((watch,), reads.event(number))
                    if request.closed:
                        return
            watch.since = index + 1
        self._watches[watch] = None
        if path not in self._of_path:
            self._of_path[path] = []
            insort(self._paths, path)
        self._of_path[path].append(watch)
        request.on_close = lambda: self._forget(watch)
        request.on_drain = lambda: self._end(watch)

    def poll(self) -> None:
        """Tell what has happened since the last look; to be called after each commit."""
        if not self._watches:
            return
        if self._refused():
            for watch in list(self._watches):
                self._end(watch)
        if self._index() <= self._seen:
            return
        self._looks += 1
        with self._reader.view() as view:
            reads = view.v2()
            index = reads.index()
            self._end_late(index - EVENTS_KEPT + 1)
            while self._seen < index and self._watches:
                last = min(index, self._seen + READ_EVENTS)
                for number, path, kind in reads.events(self._seen + 1, last):
                    told = [
                        watch
                        for watch in self._near(path, kind)
                        if number >= watch.since and watch.wants(path, kind)
                    ]
                    if told:
                        self._tell(told, reads.event(number))
                self._seen = last
            self._seen = index

    def _near(self, path: bytes, kind: int) -> list[Watch]:
        """Return the watches of a path and of those above it, and below a removed directory."""
        found = list(self._of_path.get(path, ()))
        if kind == REMOVED_DIRECTORY:
            first, end = (bisect_left(self._paths, path + mark) for mark in (b"/", b"0"))
            for below in self._paths[first:end]:
                found += self._of_path[below]
        while path:
            path = path.rpartition(b"/")[0]
            found += self._of_path.get(path, ())
        return found

    def _end_late(self, oldest: int) -> None:
        """End the watches that may have missed an event."""
        if self._seen + 1 < oldest:
            for watch in [watch for watch in self._watches if watch.since < oldest]:
                self._end(watch)
            self._seen = oldest - 1

    def _tell(self, watches: Iterable[Watch], event: bytes) -> None:
        line = event_line(event)
        for watch in watches:
            if watch.poll != self._looks:
                watch.poll, watch.burst = self._looks, 0
                is_read = watch.request.writable
            else:
                is_read = watch.burst < BURST_BYTES
            if not is_read:
                self._end(watch)
                continue
            watch.burst += len(line)
            watch.request.write(line)
            if not watch.stream:
                self._end(watch)

    def _forget(self, watch: Watch) -> None:
        if watch in self._watches:
            del self._watches[watch]
            same = self._of_path[watch.path]
            same.remove(watch)
            if not same:
                del self._of_path[watch.path]
                del self._paths[bisect_left(self._paths, watch.path)]

    def _end(self, watch: Watch) -> None:
        self._forget(watch)
        watch.request.on_close = watch.request.on_drain = None
        watch.request.end()
