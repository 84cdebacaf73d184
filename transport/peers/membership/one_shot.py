"""Visits to somebody who is no peer: this member dials, says one thing and leaves.

A former member that still speaks is told that it was removed. Who asks is told who the members are.
Both are dialled on somebody's word, so there are few visits at a time and none lasts, and names are
looked up for them apart: who gives many that take long holds up no peer.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from trouped.base.records import frozen
from trouped.transport.peers.address import Resolver
from trouped.transport.peers.lanes import CHANNELS
from trouped.transport.peers.timing import Timing
from trouped.transport.peers.zeromq.connection import (
    Connection,
    Context,
    Poll,
    next_target,
    targets_of,
)
from trouped.transport.peers.zeromq.curve import Keys

if TYPE_CHECKING:
    from trouped.transport.peers.zeromq.tls_tunnel import TlsTunnel

VISIT_SECONDS: Final = 2.0
VISITS_MAX: Final = 16


@frozen
class Word:
    """What is said: `body()` on a lane, under the ids of a route (see wire.py).

    An empty body is not said yet.
    """

    route: tuple[int, int, int, int]
    lane: int
    body: Callable[[], bytes]


class OneShotSender:
    """See the module docstring. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(
        self,
        context: Context,
        poll: Poll,
        timing: Timing,
        keys: Keys | None,
        door: TlsTunnel | None,
    ) -> None:
        self._context = context
        self._poll = poll
        self._timing = timing
        self._keys = keys
        self._door = door
        self._resolver = Resolver()
        self._under_way: dict[int, _Visit] = {}

    def begin(self, whom: int, urls: Sequence[str], key: bytes, word: Word) -> bool:
        """Dial the holder of `key` at any of the URLs.

        False if a visit to `whom` is under way, or too many to others.
        """
        if whom in self._under_way or len(self._under_way) >= VISITS_MAX:
            return False
        now = time.monotonic()
        visit = _Visit(urls, key, word, until=now + VISIT_SECONDS)
        visit.connection = Connection(
            self._context,
            self._poll,
            visit,
            channel=CHANNELS[0],
            timing=self._timing,
            keys=self._keys,
            door=self._door,
            route=word.route,
        )
        self._under_way[whom] = visit
        visit.look(self._resolver, now)
        return True

    def tick(self, now: float) -> None:
        """Try other addresses, say what could not be said yet, end what took its time."""
        for whom, visit in list(self._under_way.items()):
            if now >= visit.until:
                visit.connection.close()
                del self._under_way[whom]
            else:
                visit.look(self._resolver, now)

    def close(self) -> None:
        """End all visits."""
        for visit in self._under_way.values():
            visit.connection.close()
        self._under_way = {}
        self._resolver.close()


class _Visit:
    """One connection, and what is to be said on it as soon as it is taken."""

    __slots__ = ("_key", "_said", "_urls", "_word", "connection", "until")

    connection: Connection

    def __init__(self, urls: Sequence[str], key: bytes, word: Word, until: float) -> None:
        self._urls = urls
        self._key = key
        self._word = word
        self._said = False
        self.until = until

    def look(self, resolver: Resolver, now: float) -> None:
        """Go on where it stands."""
        connection = self.connection
        if connection.up:
            self.connection_up(connection)
            return
        target = next_target(targets_of(self._urls, [self._key], resolver, now), connection)
        if target is not None and connection.needs(target):
            connection.dial(target)

    def connection_up(self, connection: Connection) -> None:
        """Say it, once."""
        body = b"" if self._said else self._word.body()
        if body:
            self._said = True
            now = time.monotonic()
            connection.put(now, self._word.lane, body)
            connection.flush(now)

    def connection_down(self, connection: Connection) -> None:
        """It may not have got through: say it again on the next."""
        self._said = False

    def connection_failed(self, connection: Connection) -> None:
        """Nobody is there, or nobody any more."""
