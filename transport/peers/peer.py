"""What a member knows of one peer: three connections to it, what comes from it, its health."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Any, Final
from urllib.parse import urlsplit

from trouped.base.records import frozen
from trouped.transport.peers.address import Resolver
from trouped.transport.peers.frame import MembershipStatus, unpack_version
from trouped.transport.peers.lanes import CHANNELS
from trouped.transport.peers.tcp.connection import Place
from trouped.transport.peers.zeromq.connection import Connection, Target, next_target, targets_of
from trouped.transport.peers.zeromq.curve import Keys

SESSIONS_MAX: Final = 64
SHORTER_SHARE: Final = 0.2
LONGER_SHARE: Final = 0.5
"""How much of a round trip's difference counts: who expects votes too soon gives them up."""
ROUND_TRIPS_KEPT: Final = 64
GAP_MAX: Final = 1 << 20
"""Frames that one gap counts for at most: what a stranger says must not overflow a counter."""


@frozen
class PeerMember:
    """A member as links need it. Its name is empty until it has told it.

    `bootstrapped`: it has been up, and told where clients find it. Older releases don't say where.
    """

    id: int
    name: str
    urls: tuple[str, ...]
    bootstrapped: bool = False
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False


class Incoming:
    """Frames of one connection from a peer: of each session only ever newer ones are taken.

    A session never ends another: on a link without keys anybody can play back a frame of an older
    one that was never seen here, and what its sender says now must be heard all the same.
    """

    __slots__ = ("_counters", "lost")

    def __init__(self) -> None:
        self.lost = 0
        self._counters: dict[int, int] = {}  # by session; the one heard last stands last

    def accept(self, session: int, counter: int) -> bool:
        """Tell whether a frame is newer than all before of its session."""
        before = self._counters.get(session)
        if before is None:
            if len(self._counters) == SESSIONS_MAX:
                del self._counters[next(iter(self._counters))]
        elif counter <= before:
            return False
        else:
            self.lost += min(counter - before - 1, GAP_MAX)
            del self._counters[session]
        self._counters[session] = counter
        return True


class Link:
    """The state of the link to one peer. Times are CLOCK_MONOTONIC in seconds.

    `active_since` is None while no answer to a ping has come lately; `heard` is when the last
    frame came; `closed_at` is when the peer closed the connection of heartbeats, until it takes it
    again or is reported as lost.
    """

    def __init__(self, member: PeerMember, connections: list[Connection]) -> None:
        assert len(connections) == len(CHANNELS)
        self.member = member
        self.connections = connections
        self.incoming = [Incoming() for _ in CHANNELS]
        self.heard = 0.0
        self.answered = 0.0
        self.ping_at = 0.0
        self.active_since: float | None = None
        self.closed_at: float | None = None
        self.unreachable = False
        self.round_trip_seconds = 0.0
        self.round_trips: deque[float] = deque(maxlen=ROUND_TRIPS_KEPT)
        """Seconds of each since somebody has taken them."""
        self.version = 0
        self.cluster_version = 0
        self.release = 0
        self.takes_direct = False
        """Whether the peer's raft node can be dialled, as it says."""
        self.tls_only = False
        """Whether the peer says that it listens by TLS alone."""
        self.standing: int = MembershipStatus.UNKNOWN
        """What the peer has told of this member."""
        self.shown_key = b""
        """What a peer without a name has shown when it asked who the members are."""
        self.applied_index = 0
        self.received_bytes = 0
        self.dropped = 0
        self.failures = 0
        self.disconnected = 0
        """How often it has stopped to answer."""

    @property
    def sent_bytes(self) -> int:
        """Bytes of frames handed to connections."""
        return sum(connection.sent_bytes for connection in self.connections)

    @property
    def place(self) -> Place | None:
        """Where the peer's raft node can be dialled, as far as it is known."""
        connection = self.connections[0]
        target = connection.target
        if not (self.takes_direct and connection.up and target and target.port):
            return None
        if target.is_secure != (connection.protection == "tls"):
            return None  # it has to be spoken with in plaintext as yet
        address = urlsplit(target.endpoint).hostname or ""
        return Place(self.member.id, target.host, address, target.port, target.is_secure)

    def answer(self, now: float, seconds: float) -> None:
        """A ping came back after `seconds`."""
        self.round_trips.append(seconds)
        before = self.round_trip_seconds or seconds
        share = LONGER_SHARE if seconds > before else SHORTER_SHARE
        self.round_trip_seconds = before + share * (seconds - before)
        self.answered = now
        if self.active_since is None:
            self.active_since = now

    @property
    def trouble(self) -> str:
        """What keeps a peer from answering, as far as can be told; runs on any thread."""
        connection = self.connections[0]
        if connection.target is None:
            return f"nobody can be dialled at {', '.join(self.member.urls)}"
        if connection.up:
            return f"{connection.target.endpoint} does not answer pings"
        why = f": {connection.trouble}" if connection.trouble else ""
        return f"no connection to {connection.target.endpoint}{why}"

    def forget(self) -> None:
        """The peer is not heard of any more: what was known of its process may be wrong."""
        self.disconnected += self.active_since is not None
        self.active_since = None
        self.version = self.cluster_version = self.release = 0
        self.takes_direct = self.tls_only = False

    def _held(self, keys: Keys | None, names: Collection[str]) -> list[bytes]:
        if keys is None:
            return [b""]
        held = keys.of(self.member.name, names)
        return [self.shown_key] if not self.member.name and self.shown_key in held else held

    def targets(
        self, resolver: Resolver, keys: Keys | None, names: Collection[str], now: float
    ) -> list[Target]:
        """Return where the peer may be dialled, as far as its host names are known."""
        return targets_of(self.member.urls, self._held(keys, names), resolver, now)

    def dial(
        self,
        resolver: Resolver,
        keys: Keys | None,
        names: Collection[str],
        now: float,
    ) -> None:
        """Let every connection dial where the peer should be now, unless it answers elsewhere.

        One to the holder of a key that is no longer the peer's ends.
        """
        targets = self.targets(resolver, keys, names, now)
        held = self._held(keys, names)
        for connection in self.connections:
            if connection.target and connection.target.server_key not in held:
                connection.hang_up()
            target = next_target(targets, connection)
            answers = connection.up and self.active_since is not None
            if target is not None and connection.needs(target) and not answers:
                connection.dial(target)

    def close(self) -> None:
        """Close all connections."""
        for connection in self.connections:
            connection.close()

    def table(self, now: float) -> dict[str, Any]:
        """Return a row for people; runs on any thread."""
        active = self.active_since
        return {
            "id": f"{self.member.id:x}",
            "name": self.member.name,
            "urls": list(self.member.urls),
            "active": active is not None,
            "active_seconds": round(now - active, 3) if active is not None else 0.0,
            "last_seen_seconds": round(now - self.heard, 3) if self.heard else None,
            "round_trip_us": round(self.round_trip_seconds * 1e6),
            "sent_bytes": self.sent_bytes,
            "received_bytes": self.received_bytes,
            "dropped": self.dropped,
            "failures": self.failures,
            "lost_frames": sum(incoming.lost for incoming in self.incoming),
            "server_version": unpack_version(self.version),
            "cluster_version": unpack_version(self.cluster_version),
            "connections": {
                connection.channel.name: {
                    "up": connection.up,
                    "endpoint": connection.target.endpoint if connection.target else "",
                    "protection": connection.protection,
                    "waiting_bytes": connection.outbox.waiting_bytes,
                }
                for connection in self.connections
            },
        }
