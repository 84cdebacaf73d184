"""One of the connections a member dials to a peer: a PUSH socket, its monitor and its outbox.

PUSH, because a link is one-way: each side dials the other, so a cut in one direction is a cut in
one direction, and a sender never has to read. The socket is IMMEDIATE: libzmq holds messages for a
living connection only, and few of them; what waits, waits in the outbox, where it has a bound in
bytes and in time. A connection that ends takes what libzmq held with it; raft is told.

The monitor tells when a connection is up (its handshake is done), when it ended and when a try
failed. Every try goes to one target; after a few failures the next one is tried. To a target by TLS
it goes through the door (tls_tunnel.py), which accepts every connection.

On an overloaded machine the liveness check times out although the peer lives, and over TLS every
new connection adds a handshake to the load. So a TLS connection that ends soon after it came up is
dialled again with twice the time for the check, until one has lasted.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias
from urllib.parse import urlsplit

import zmq

from trouped.base.records import frozen
from trouped.transport.peers.address import Resolver, endpoint, is_secure, split_urls
from trouped.transport.peers.frame import encode_frame
from trouped.transport.peers.lanes import CHANNELS as CHANNELS
from trouped.transport.peers.lanes import Channel
from trouped.transport.peers.outbox import Outbox
from trouped.transport.peers.timing import Timing as Timing
from trouped.transport.peers.zeromq.curve import Keys

if TYPE_CHECKING:
    from trouped.transport.peers.zeromq.tls_tunnel import TlsTunnel
    from trouped.transport.peers.zeromq.tunnel_outbound import TunnelRoute

Context: TypeAlias = "zmq.Context[zmq.Socket[bytes]]"
TRIES_PER_TARGET: Final = 2
LASTING_SECONDS: Final = 10.0
SLACK_MAX: Final = 16
"""The greatest factor on the time for the liveness check: 4.8 s by default, about etcd's 5 s."""
_NO_TLS: Final = "it is to speak TLS, and this member has no flags for that (--peer-cert-file)"
_MONITORED: Final = struct.Struct("=Hi")  # event and value; the endpoint is a part of its own
_HANDSHAKE_FAILED: Final = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
_EVENTS: Final = (
    zmq.EVENT_CONNECT_RETRIED  # a wait before the next try begins, after a connection ended too
    | zmq.EVENT_CLOSED  # a try failed
    | zmq.EVENT_DISCONNECTED
    | zmq.EVENT_HANDSHAKE_SUCCEEDED
    | _HANDSHAKE_FAILED
)


@frozen
class Target:
    """Where to dial, by TLS if it `is_secure`; with CURVE the key of who must be there."""

    host: str
    port: int
    endpoint: str
    server_key: bytes = b""
    is_secure: bool = False


class Poll(Protocol):
    """Who waits for sockets on behalf of links: the actor's mailbox. A Flush follows callbacks."""

    def watch(
        self, source: int | zmq.Socket[Any], callback: Callable[[], None], events: int = zmq.POLLIN
    ) -> None:
        """Call back when the socket, or descriptor, is ready."""

    def unwatch(self, source: int | zmq.Socket[Any]) -> None:
        """Stop that; before the socket is closed."""

    def wake_at(self, when: float) -> None:
        """Tick at `when` (CLOCK_MONOTONIC), if nothing ticks before."""


class Owner(Protocol):
    """Who is told what becomes of a connection."""

    def connection_up(self, connection: Connection) -> None:
        """It can carry messages now, or again after it was full."""

    def connection_down(self, connection: Connection) -> None:
        """It ended after it had been up."""

    def connection_failed(self, connection: Connection) -> None:
        """Nobody took the connection."""


class Connection:
    """See the module docstring. One thread uses it: the actor's."""

    def __init__(
        self,
        context: Context,
        poll: Poll,
        owner: Owner,
        *,
        channel: Channel,
        timing: Timing,
        keys: Keys | None,
        door: TlsTunnel | None,
        route: tuple[int, int, int, int],
    ) -> None:
        """`route` is (cluster id, from, to, session), see wire.py."""
        self.channel = channel
        self.outbox = Outbox(channel.outbox_bytes, timing.election_seconds)
        self.up = False
        self.target: Target | None = None
        self.tries = 0
        self.sent_bytes = 0
        self._context = context
        self._poll = poll
        self._owner = owner
        self._timing = timing
        self._keys = keys
        self._door = door
        self._way: TunnelRoute | None = None
        self._unreached = 0
        self._refusal = ""
        self._route = route
        self._counter = 0
        self._slack = 1
        self._up_since = 0.0
        self._full = False
        self._socket: zmq.Socket[bytes] | None = None
        self._monitor: zmq.Socket[bytes] | None = None

    def dial(self, target: Target) -> None:
        """Give up the connection there is, if any, and dial a target until it answers.

        One that can't be dialled, or not now, counts as one that has failed.
        """
        self.close()
        self.target = target
        self.tries = 0
        try:
            self._dial(target)
        except (zmq.ZMQError, OSError) as error:  # of libzmq, and of the door
            self.close()
            self.tries = TRIES_PER_TARGET
            self._refusal = error.strerror or str(error)

    def needs(self, target: Target) -> bool:
        """Whether `target` has to be dialled: another than before, or one that could not be."""
        return target != self.target or self._socket is None

    def _dial(self, target: Target) -> None:
        has_tls = self._door is not None or self._keys is not None
        self._refusal = _NO_TLS if target.is_secure and not has_tls else ""
        self._socket = socket = self._context.socket(zmq.PUSH)
        self._set_options(socket, target)
        self._monitor = socket.get_monitor_socket(_EVENTS)
        self._poll.watch(self._monitor, self._on_events)
        if self._door is not None and target.is_secure:
            # Only a last resort: the door has deadlines of its own, and dials one link at a time.
            socket.setsockopt(zmq.HANDSHAKE_IVL, round(2000 * self._timing.dial_seconds))
            place = (target.host, urlsplit(target.endpoint).hostname or "", target.port)
            self._way = self._door.outbound.add_route(place, self.channel.patience)
            self._unreached = 0
        socket.connect(target.endpoint if self._way is None else self._way.endpoint)

    def _set_options(self, socket: zmq.Socket[bytes], target: Target) -> None:
        unit, patience = self._timing.unit_ms, self.channel.patience
        for option, value in (
            (zmq.LINGER, 0),
            (zmq.IMMEDIATE, 1),
            (zmq.SNDHWM, self.channel.messages_max),
            (zmq.IPV6, int("[" in target.endpoint)),
            (zmq.HEARTBEAT_IVL, unit * patience),
            (zmq.HEARTBEAT_TIMEOUT, 3 * unit * max(patience, self._slack)),
            (zmq.CONNECT_TIMEOUT, 3 * unit),  # as long as an answer to a check may take
            (zmq.RECONNECT_IVL, unit // 20),  # soon: a refusal tells that the peer has gone
            (zmq.RECONNECT_IVL_MAX, unit // 2),
            (zmq.TCP_MAXRT, 5 * unit * patience),
            (zmq.HANDSHAKE_IVL, 10 * unit),
            (zmq.MAXMSGSIZE, 1024),  # nobody sends anything in this direction
        ):
            socket.setsockopt(option, value)
        if self._keys is not None:
            self._keys.secure_dialler(socket, target.server_key)

    def put(self, at: float, lane: int, payload: bytes) -> list[int]:
        """Queue a payload; return the lanes of what was dropped."""
        return self.outbox.put(at, lane, payload)

    def flush(self, now: float) -> None:
        """Send what waits and may leave, as far as there is room; never waits."""
        if not self.up or self._full or not self.outbox:
            return
        assert self._socket is not None
        while True:
            lane, payloads = self.outbox.head(now, self.channel.frame_bytes)
            if not payloads:
                return
            frame = encode_frame(lane, self._route, self._counter + 1, payloads)
            try:
                self._socket.send(frame, zmq.NOBLOCK)
            except zmq.Again:
                self._full = True
                self._poll.watch(self._socket, self._on_room, zmq.POLLOUT)
                return
            self._counter += 1
            self.sent_bytes += len(frame)
            self.outbox.remove(payloads)

    def hang_up(self) -> None:
        """Close and dial nobody."""
        was_up = self.up
        self.close()
        self.target = None
        if was_up:
            self._owner.connection_down(self)

    def close(self) -> None:
        """Close without waiting; the outbox stays."""
        self.up = False
        if self._socket is None:
            return
        self._room_again()
        if self._monitor is not None:
            self._poll.unwatch(self._monitor)
            self._socket.disable_monitor()
            self._monitor.close(linger=0)
        self._socket.close(linger=0)
        self._socket = self._monitor = None
        if self._way is not None and self._door is not None:
            self._door.outbound.remove_route(self._way)
            self._way = None

    @property
    def trouble(self) -> str:
        """Why the target can't be dialled, or what TLS has against it; runs on any thread."""
        way = self._way
        return way.last_error if way is not None else self._refusal

    @property
    def protection(self) -> str:
        """What protects it: "tls", "curve" or ""; runs on any thread."""
        way = self._way
        if way is not None and way.plaintext_pair is None:
            return "tls"
        return "curve" if self._keys is not None else ""

    def _adapt_slack(self) -> None:
        """Set the time for the liveness check by how long the TLS connection has lasted."""
        if self._way is None or self.target is None:
            return
        has_lasted = time.monotonic() - self._up_since >= LASTING_SECONDS
        slack = 1 if has_lasted else min(2 * self._slack, SLACK_MAX)
        if slack != self._slack:
            self._slack = slack
            self.dial(self.target)  # libzmq reads its options only when it is told to connect

    def _on_room(self) -> None:
        self._room_again()
        self._owner.connection_up(self)

    def _room_again(self) -> None:
        if self._full and self._socket is not None:
            self._full = False
            self._poll.unwatch(self._socket)

    def _on_events(self) -> None:
        while self._monitor is not None and (happened := next_event(self._monitor)):
            event, _ = happened
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self.up = True
                self.tries = 0
                self._up_since = time.monotonic()
                self._owner.connection_up(self)
            elif event == zmq.EVENT_DISCONNECTED:
                was_up, self.up = self.up, False
                self._room_again()
                if was_up:
                    self._adapt_slack()
                    self._owner.connection_down(self)
                elif self._way is not None and self._way.connect_failures > self._unreached:
                    self._unreached = self._way.connect_failures
                    self._owner.connection_failed(self)
            elif event == zmq.EVENT_CLOSED:
                self._owner.connection_failed(self)
            else:
                self.tries += 1


def targets_of(
    urls: Iterable[str], server_keys: Sequence[bytes], resolver: Resolver, now: float
) -> list[Target]:
    """Return where URLs may be dialled, as far as their host names are known."""
    return [
        Target(host, port, endpoint(address, port), key, is_secure(url))
        for url in urls
        for host, port in split_urls([url])
        for address in resolver.find(host, now)
        for key in server_keys
    ]


def next_event(monitor: zmq.Socket[bytes]) -> tuple[int, int] | None:
    """Return (event, its value) as a socket's monitor tells it next, None when there is nothing."""
    try:
        parts = monitor.recv_multipart(zmq.NOBLOCK)
    except zmq.Again:
        return None
    event, value = _MONITORED.unpack(parts[0])
    return event, value


def next_target(targets: Sequence[Target], connection: Connection) -> Target | None:
    """Return what to dial: the next target after a few failures, else the one there is."""
    if not targets:
        return None
    current = connection.target
    if current not in targets:
        return targets[0]
    if connection.tries < TRIES_PER_TARGET or len(targets) == 1:
        return current
    return targets[(targets.index(current) + 1) % len(targets)]
