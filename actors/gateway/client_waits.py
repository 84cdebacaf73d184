"""Finds the clients that wait without getting an error, and counts each second of it as one."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from trouped.actors.gateway.client_errors import ClientErrors
from trouped.actors.gateway.watch.hub import WatchHub
from trouped.api.v3.watch import WatchStream
from trouped.kv.watch import Watcher
from trouped.net import refusals


class ClientWaits:
    """A wait counts once two samples in a row have seen it, so that load alone causes none."""

    def __init__(
        self, errors: ClientErrors, hub: WatchHub, out_of_streams: Callable[[], Iterable[str]]
    ) -> None:
        """`out_of_streams()` returns the addresses of the connections that can begin no call."""
        self._errors = errors
        self._hub = hub
        self._out_of_streams = out_of_streams
        self._peers: set[str] = set()
        self._watchers: list[Watcher] = []

    def sample(self, revision: int) -> None:
        """Look at the connections and watchers. `revision` is the store's."""
        peers = set(self._out_of_streams())
        for peer in sorted(peers & self._peers):
            self._errors.refused(peer, refusals.STREAMS_IN_USE)
        # The next revision is where every watch that follows a read begins.
        watchers = self._hub.starting_after(revision + 1)
        for watcher in watchers:
            if watcher in self._watchers and isinstance(watcher.sink, WatchStream):
                self._errors.refused(watcher.sink.client, refusals.FUTURE_REVISION)
        self._peers, self._watchers = peers, watchers
