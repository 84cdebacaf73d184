"""Simulated TCP between raft nodes: bytes arrive in order, late or never, and split anywhere.

The code on both ends is real (raft_node/peer_connections.py, peers/tcp/connection.py). A lost
packet is retransmitted. A connection on which nothing gets through for a long time fails at the
sender, and the receiver is not notified.
"""

from __future__ import annotations

import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Self

import zmq

from trouped.transport.peers.lanes import CHANNELS
from trouped.transport.peers.reject_log import RefusalLog
from trouped.transport.peers.tcp.connection import TAKEN, Inbound, Outbound, PeerAddress
from trouped.transport.peers.tcp.dialer import Dialled
from trouped.transport.peers.timing import Timing

if TYPE_CHECKING:
    from tests.sim.process import Process

TIMING: Final = Timing()
RESEND_SECONDS: Final = 0.2
USER_TIMEOUT_SECONDS: Final = 0.5
HANDSHAKE_SECONDS: Final = 2.0
WINDOWS: Final = (600, 1 << 20)
"""The possible window sizes: bytes that may be sent but not yet read."""
_FIN: Final = b""
WRITABLE: Final = int(zmq.POLLOUT)


class End:
    """One end of a connection, which behaves like a non-blocking TLS socket."""

    other: End

    def __init__(self, process: Process, window: int, patience: float) -> None:
        self._process = process
        self._world = process.world
        self._window = window
        self._patience = patience
        self._unsent: deque[bytes] = deque()
        self._owed = 0  # bytes that the other end has not read
        self._unread = bytearray()
        self._is_ended = False  # closed by the peer; seen after the unread bytes
        self._is_reset = False
        self.is_closed = False
        self.on_news: Callable[[], None] = process.poke

    def fileno(self) -> Self:
        """Return what is watched."""
        return self

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        """It has no TCP statistics."""
        return bytes(size)

    def getpeername(self) -> str:
        """It has no address."""
        return ""

    def is_ready(self, events: int) -> bool:
        """See process.Source."""
        has_room = bool(events & WRITABLE) and self._owed < self._window
        return bool(self._unread) or self._is_ended or self._is_reset or has_room

    def send(self, data: bytes | memoryview) -> int:
        """Accept as many bytes as fit in the window."""
        assert not self.is_closed
        self._process.moment()
        if self._is_reset:
            raise BrokenPipeError
        piece = bytes(data[: self._window - self._owed])
        if not piece:
            self._world.point("connection full")
            self._world.after(RESEND_SECONDS, self._probe_window)
            raise ssl.SSLWantWriteError
        self._owed += len(piece)
        self._queue(piece)
        return len(piece)

    def recv(self, size: int) -> bytes:
        """Return what has come, b"" at the end."""
        assert not self.is_closed
        if self._is_reset:
            raise ConnectionResetError
        if not (self._unread or self._is_ended):
            raise ssl.SSLWantReadError
        data = bytes(self._unread[:size])
        del self._unread[:size]
        was_full = self.other._owed >= self.other._window
        self.other._owed -= len(data)
        if was_full:
            self.other._tell()
        return data

    def close(self) -> None:
        """What was sent is still delivered, then the end."""
        if not self.is_closed:
            self.is_closed = True
            self._queue(_FIN)

    def vanish(self) -> None:
        """The machine is gone: nothing more is sent."""
        self.is_closed = True
        self._unsent.clear()

    def _queue(self, piece: bytes) -> None:
        self._unsent.append(piece)
        if len(self._unsent) == 1:
            self._later()

    def _later(self) -> None:
        network = self._process.member.cluster.network
        self._world.after(network.delay(), self._carry, self._world.now)

    def _carry(self, since: float) -> None:
        """Deliver the unsent bytes, or a prefix of them."""
        world, unsent, other = self._world, self._unsent, self.other
        network = self._process.member.cluster.network
        if not unsent:
            return
        if not network.passes(self._process.member.id, other._process.member.id):
            if world.now - since < self._patience or network.holding:
                world.after(RESEND_SECONDS, self._carry, since)
            else:
                world.point("connection timed out")
                self._reset()
            return
        if other.is_closed or other._is_reset:
            self._reset()
            return
        if len(unsent[0]) > 1 and world.often(0.05):
            cut = world.chance.randrange(1, len(unsent[0]))
            other._unread += unsent[0][:cut]
            unsent[0] = unsent[0][cut:]
            self._later()
        else:
            other._unread += b"".join(unsent)
            other._is_ended = unsent[-1] == _FIN
            unsent.clear()
        other._tell()

    def _probe_window(self) -> None:
        """Probe a full window, as TCP does. A receiver that has gone answers with a reset."""
        if self.is_closed or self._is_reset or self._owed < self._window:
            return
        if self.other.is_closed:
            self._reset()
        else:
            self._world.after(RESEND_SECONDS, self._probe_window)

    def _reset(self) -> None:
        self._is_reset = True
        self._unsent.clear()
        self._tell()

    def _tell(self) -> None:
        if not self.is_closed:
            self.on_news()


class _Queue(list):
    """A list that stands in for a descriptor, which is readable while it has items."""

    __hash__ = object.__hash__
    __eq__ = object.__eq__

    def is_ready(self, events: int) -> bool:
        return bool(self)

    def take(self) -> list:
        taken = list(self)
        self.clear()
        return taken


class SimHandshakes:
    """Stands in for transport.peers.tcp.dialer.Handshakes, of one incarnation of a raft node."""

    def __init__(self, process: Process, identity: tuple[int, int]) -> None:
        self._process = process
        self._world = process.world
        self._identity = identity
        self._window = self._world.chance.choice(WINDOWS)
        self._ends: list[End] = []
        self._is_dead = False
        self.descriptor = _Queue()
        self.inbox = _Queue()
        self.refusals = _NoRefusals()
        process.member.handshakes = self

    def completed(self) -> list[Dialled]:
        """See Handshakes."""
        return self.descriptor.take()

    def take_inbound(self) -> list[Inbound]:
        """See Handshakes."""
        return self.inbox.take()

    def dial(self, peer_address: PeerAddress, lane: int) -> None:
        """See Handshakes."""
        self._world.after(
            self._process.member.cluster.network.delay(), self._reach, peer_address, lane
        )

    def die(self, *, silently: bool) -> None:
        """The process has ended, and its connections with it; others may not hear of that."""
        self._is_dead = True
        for end in self._ends:
            if silently:
                end.vanish()
            else:
                end.close()

    def _end(self, patience: float) -> End:
        self._ends = [end for end in self._ends if not end.is_closed]
        self._ends.append(End(self._process, self._window, patience))
        return self._ends[-1]

    def _reach(self, peer_address: PeerAddress, lane: int) -> None:
        """The other member's transport takes the connection and hands it over."""
        if self._is_dead:
            return
        own = self._process.member
        member, network = own.cluster.members[peer_address.member], own.cluster.network
        there = member.handshakes
        passes = network.passes(own.id, member.id) and network.passes(member.id, own.id)
        if there is None or not passes or not member.processes["transport"].alive:
            self._world.after(TIMING.silence_seconds, self._tell, Dialled(peer_address, lane, None))
            return
        patience = USER_TIMEOUT_SECONDS * CHANNELS[lane].timeout_factor
        near, far = self._end(patience), there._end(patience)
        near.other, far.other = far, near
        there.inbox.append(Inbound(far))
        there._process.poke()
        route = (*self._identity, peer_address.member, self._world.chance.getrandbits(64))
        outbound = Outbound(near, lane, route, max_wait_seconds=TIMING.election_seconds)
        self._begin(Dialled(peer_address, lane, outbound), near)

    def _begin(self, completed: Dialled, near: End) -> None:
        """Do what Outbound.begin does, without waiting."""

        def answered() -> None:
            if near.is_closed or near.on_news is not answered:
                return
            near.on_news = self._process.poke
            with suppress(OSError):
                if near.recv(len(TAKEN)) == TAKEN:
                    self._world.point("connection made")
                    self._tell(completed)
                    return
            near.close()
            self._tell(Dialled(completed.peer_address, completed.lane, None))

        near.on_news = answered
        self._world.after(HANDSHAKE_SECONDS, answered)
        with self._process.running():
            completed.outbound._send_all([])

    def _tell(self, completed: Dialled) -> None:
        if not self._is_dead:
            self.descriptor.append(completed)
            self._process.poke()


class _NoRefusals(RefusalLog):
    def note(self, msg: str, why: str, address: str, port: int) -> None:
        raise AssertionError(f"a raft node was not understood: {why}")
