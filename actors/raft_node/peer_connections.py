"""Direct TCP connections between the raft nodes of different members.

A direct connection saves each Raft message a hop through the transport actor. The transport only
supplies the peers' addresses, and hands over the connections that peers have dialled. The raft node
dials, reads and writes by itself, so a killed or frozen transport does not interrupt heartbeats.
There is one connection per direction and *lane*, or class of traffic: one lane carries appends, and
a second lane carries control messages such as heartbeats. The wire protocol is in
transport/peers/tcp/connection.py.

Messages go through the transport if there is no direct connection. They also go through the
transport while network faults are injected, because only the transport can simulate those faults.
Whichever path an incoming message took, the raft node and its debugging tools (the flight recorder
and message taps) see it as a message from the transport.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import zmq

from trouped.actors.messages import PeerMessages
from trouped.actors.metrics.layout import PEER_SLOTS, DirectMetric, RaftMetric
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.base.records import slotted
from trouped.transport.local.log import Logger
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.reject_log import INBOUND_REJECTED, remote_of
from trouped.transport.peers.tcp.connection import Inbound, Outbound, PeerAddress
from trouped.transport.peers.tcp.dialer import Dialled, Handshakes
from trouped.transport.peers.timing import Timing
from trouped.transport.peers.zeromq.connection import Poll
from trouped.transport.shm.table import Cell, SharedTable

if TYPE_CHECKING:
    from trouped.transport.peers.security import Security

LANES: Final = (Lane.CONTROL, Lane.APPEND)
PAUSE_SECONDS_MIN: Final = 0.1
PAUSE_SECONDS_MAX: Final = 2.0
LASTING_SECONDS: Final = 1.0
"""A connection that fails sooner than this is redialled with exponential backoff."""
UNIDENTIFIED_MAX: Final = 64
"""The limit on inbound connections whose first frame has not arrived yet."""
PER_MEMBER_MAX: Final = 8
MALFORMED: Final = "malformed: not a frame of a raft node, or out of its order"
_CLOSED: Final = int(zmq.POLLIN)
_WRITABLE_OR_CLOSED: Final = int(zmq.POLLIN | zmq.POLLOUT)
# Plain ints, which are faster than enum members on the per-message path.
_ROW: Final = len(DirectMetric)
_SENT: Final = int(DirectMetric.SENT)
_SENT_ITEMS: Final = int(DirectMetric.SENT_ITEMS)
_SENT_BYTES: Final = int(DirectMetric.SENT_BYTES)
_RECEIVED_BYTES: Final = int(DirectMetric.RECEIVED_BYTES)
_HANDLED: Final = int(DirectMetric.HANDLED)
_HANDLED_ITEMS: Final = int(DirectMetric.HANDLED_ITEMS)


@slotted
class _LaneState:
    """The outbound connection to one peer for one class of traffic, and its redial backoff.

    Times are monotonic seconds.
    """

    outbound: Outbound | None = None
    is_dialling: bool = False
    next_try: float = 0.0
    pause: float = PAUSE_SECONDS_MIN


class Owner(Protocol):
    """The callbacks that the connections need from the raft node."""

    log: Logger

    def may_be_direct(self) -> bool:
        """Return False while a fault is injected that only the transport can simulate."""

    def received(self, sender: int, lane: int, payloads: list[bytes], size: int) -> None:
        """Handle payloads received from a peer."""

    def sent(self, messages: PeerMessages) -> None:
        """Record messages that were sent on direct connections."""

    def broken(self, member: int) -> None:
        """Report that messages for a peer were lost."""

    def knows(self, member: int) -> bool:
        """Return whether an id belongs to a member of the cluster."""


class PeerConnections:
    """Dials, accepts and uses the direct TCP connections to other members' raft nodes.

    Only the raft node's own thread may call it.
    """

    def __init__(
        self,
        owner: Owner,
        poll: Poll,
        shm: SharedTable,
        run_dir: Path,
        identity: tuple[int, int],
        timing: Timing,
        security: Callable[[], Security],
    ) -> None:
        """`identity` is (cluster id, own id)."""
        self._owner = owner
        self._poll = poll
        self._identity = identity
        self._shm_slots = shm.slots
        self._first = shm.block("raft-node") + Cell.METRICS + RaftMetric.DIRECT
        self._shared = RaftStateWriter(shm)
        self._slots: dict[int, int] = {}
        self._addresses: tuple[PeerAddress, ...] = ()
        self._lanes: dict[int, list[_LaneState]] = {}
        self._inbound: list[Inbound] = []
        self._handshakes = Handshakes(identity, run_dir, timing, security)
        self._poll.watch(self._handshakes.descriptor, self._handshakes_finished)
        self._poll.watch(self._handshakes.inbox, self._accept_handed_over)
        for slot in range(PEER_SLOTS):  # clear the counts left by the previous incarnation
            cell = self._first + slot * len(DirectMetric)
            self._shm_slots[cell + DirectMetric.OUTBOUND] = 0
            self._shm_slots[cell + DirectMetric.INBOUND] = 0

    # ---- sending ----

    def reaches(self, member: int) -> bool:
        """Return whether a peer has direct connections for both appends and control messages."""
        states = self._lanes.get(member)
        return states is not None and all(state.outbound is not None for state in states)

    def send(self, outgoing: PeerMessages) -> PeerMessages | None:
        """Send those messages whose peer has a direct connection. Return the others, if any."""
        if not self._owner.may_be_direct():
            self.close_all()
            return outgoing
        if len(outgoing.to) == 1:  # the usual case under light load
            if not self._send_to(outgoing.to[0], outgoing.lanes[0], outgoing.payloads):
                return outgoing
            self._owner.sent(outgoing)
            return None
        sent, rest = PeerMessages([], [], []), PeerMessages([], [], [])
        batches: dict[tuple[int, int], list[bytes]] = {}
        for member, lane, payload in zip(
            outgoing.to, outgoing.lanes, outgoing.payloads, strict=True
        ):
            batches.setdefault((member, lane), []).append(payload)
        for (member, lane), payloads in batches.items():
            part = sent if self._send_to(member, lane, payloads) else rest
            part.to.extend([member] * len(payloads))
            part.lanes.extend([lane] * len(payloads))
            part.payloads.extend(payloads)
        if sent.to:
            self._owner.sent(sent)
        return rest if rest.to else None

    def _send_to(self, member: int, lane: int, payloads: Sequence[bytes]) -> bool:
        """Send payloads to a peer. Return False if there is no connection, or it has failed."""
        states = self._lanes.get(member)
        outbound = states[lane].outbound if states is not None else None
        if outbound is None:
            return False
        was_full = outbound.is_full
        try:
            size, dropped = outbound.send(time.monotonic(), payloads)
        except OSError:
            self._lose(member, outbound)
            return False
        cells, slot = self._shm_slots, self._slot(member)
        cells[slot + _SENT_BYTES] += size
        cells[slot + _SENT] += 1
        cells[slot + _SENT_ITEMS] += len(payloads)
        if dropped:
            self._count(member, 0, dropped)
        if outbound.is_full and not was_full:
            self._poll.unwatch(outbound.socket.fileno())
            self._watch(member, outbound, _WRITABLE_OR_CLOSED)
        return True

    def _count(self, member: int, size: int, dropped: int) -> None:
        slot = self._slot(member)
        self._shm_slots[slot + DirectMetric.SENT_BYTES] += size
        if dropped:
            self._shm_slots[slot + DirectMetric.DROPPED] += dropped
            self._owner.broken(member)

    def _watch(self, member: int, outbound: Outbound, events: int) -> None:
        ready = partial(self._outbound_ready, member, outbound)
        self._poll.watch(outbound.socket.fileno(), ready, events)

    def _outbound_ready(self, member: int, outbound: Outbound) -> None:
        """Handle an outbound socket that is writable again, or that the peer has closed."""
        was_full = outbound.is_full
        try:
            if outbound.is_closed():
                raise ConnectionResetError
            if was_full:
                self._count(member, *outbound.resume(time.monotonic()))
        except OSError:
            self._lose(member, outbound)
            return
        if was_full and not outbound.is_full:
            self._poll.unwatch(outbound.socket.fileno())
            self._watch(member, outbound, _CLOSED)

    def _lose(self, member: int, outbound: Outbound) -> None:
        """Close a failed outbound connection. Messages in flight on it may be lost.

        If the failed connection carried the heartbeats, the peer's connection for appends is closed
        too. That connection may be busy, and would then take longer to detect the failure itself.
        """
        self._close(outbound)
        states = self._lanes[member]
        state = states[outbound.lane]
        state.outbound = None
        state.next_try = time.monotonic() + state.pause
        state.pause = min(2 * state.pause, PAUSE_SECONDS_MAX)
        self._shm_slots[self._slot(member) + DirectMetric.FAILURES] += 1
        self._count_connections(member)
        self._owner.broken(member)
        other = states[Lane.APPEND].outbound
        if outbound.lane == Lane.CONTROL and other is not None:
            self._lose(member, other)

    # ---- dialling ----

    def set_addresses(self, addresses: Iterable[PeerAddress], now: float) -> None:
        """Set the peer addresses, and dial those that have no connection."""
        self._addresses = tuple(addresses)
        self.tick(now)

    def tick(self, now: float) -> None:
        """Dial missing connections and drop expired messages.

        Called once per heartbeat interval.
        """
        self._handshakes.refusals.write(self._owner.log)
        if not self._owner.may_be_direct():
            self.close_all()
            return
        self._close_matching(lambda member: not self._owner.knows(member))
        for member, states in self._lanes.items():
            for state in states:
                if state.outbound is None:
                    continue
                if now >= state.next_try:
                    state.pause = PAUSE_SECONDS_MIN
                if state.outbound.is_full:
                    self._count(member, 0, state.outbound.expire(now))
        for peer_address in self._addresses:
            if self._owner.knows(peer_address.member):
                states = self._lanes.setdefault(peer_address.member, [_LaneState() for _ in LANES])
                for lane, state in zip(LANES, states, strict=True):
                    if state.outbound is None and not state.is_dialling and now >= state.next_try:
                        state.is_dialling = True
                        self._handshakes.dial(peer_address, lane)

    def _handshakes_finished(self) -> None:
        for completed in self._handshakes.completed():
            if isinstance(completed, Dialled):
                self._use_dialled(completed)
            else:
                self._admit(completed)

    def _use_dialled(self, completed: Dialled) -> None:
        """Start using a dialled connection, or back off if dialling failed."""
        member, now = completed.peer_address.member, time.monotonic()
        state, outbound = self._lanes[member][completed.lane], completed.outbound
        state.is_dialling = False
        if outbound is None:
            state.next_try = now + state.pause
            state.pause = min(2 * state.pause, PAUSE_SECONDS_MAX)
        elif not (self._owner.may_be_direct() and self._owner.knows(member)):
            outbound.socket.close()
        else:
            state.next_try = now + LASTING_SECONDS
            state.outbound = outbound
            self._count_connections(member)
            self._watch(member, outbound, _CLOSED)

    # ---- receiving ----

    def _accept_handed_over(self) -> None:
        """Accept the inbound connections that the transport has handed over."""
        for inbound in self._handshakes.take_inbound(takes=self._owner.may_be_direct()):
            self._admit(inbound)

    def _admit(self, inbound: Inbound) -> None:
        unidentified = [each for each in self._inbound if not each.sender]
        if len(unidentified) >= UNIDENTIFIED_MAX:
            self._forget(unidentified[0])
        self._inbound.append(inbound)
        self._poll.watch(inbound.socket.fileno(), partial(self._inbound_ready, inbound))

    def _is_for_us(self, cluster_id: int, sender: int, receiver: int) -> bool:
        return (cluster_id, receiver) == self._identity and self._owner.knows(sender)

    def _inbound_ready(self, inbound: Inbound) -> None:
        if not self._owner.may_be_direct():
            self.close_all()
            if inbound in self._inbound:  # it has not identified itself yet
                self._forget(inbound)
            return
        is_new = not inbound.sender
        payloads, size, is_open = inbound.read(self._is_for_us)
        sender = inbound.sender
        if sender:
            cells, slot = self._shm_slots, self._slot(sender)
            cells[slot + _RECEIVED_BYTES] += size
            self._shared.set_heard((slot - self._first) // _ROW, sender, time.monotonic_ns())
            cells[slot + _HANDLED] += 1
            cells[slot + _HANDLED_ITEMS] += len(payloads)
            if is_new:
                self._count_connections(sender)
                of_sender = [each for each in self._inbound if each.sender == sender]
                if len(of_sender) > PER_MEMBER_MAX:
                    self._forget(of_sender[0])
        if not is_open:
            if inbound.is_malformed:
                self._handshakes.refusals.note(
                    INBOUND_REJECTED, MALFORMED, *remote_of(inbound.socket)
                )
            self._forget(inbound)
        if payloads:
            self._owner.received(sender, inbound.lane, payloads, size)

    def _forget(self, inbound: Inbound) -> None:
        self._inbound.remove(inbound)
        self._close(inbound)
        if inbound.sender:
            self._count_connections(inbound.sender)

    # ---- both directions ----

    def _count_connections(self, member: int) -> None:
        slot = self._slot(member)
        up = [state for state in self._lanes.get(member, ()) if state.outbound is not None]
        self._shm_slots[slot + DirectMetric.OUTBOUND] = len(up)
        connections = [inbound for inbound in self._inbound if inbound.sender == member]
        self._shm_slots[slot + DirectMetric.INBOUND] = len(connections)

    def _close(self, end: Outbound | Inbound) -> None:
        self._poll.unwatch(end.socket.fileno())
        end.socket.close()

    def _slot(self, member: int) -> int:
        """Return where a peer's traffic counters start in shared memory, allocating them if needed.

        Shared memory has a table with PEER_SLOTS rows. Each row holds a member id and that peer's
        counters (DirectMetric). A new peer takes a row that is unused or belongs to a former
        member, or else the last row. The row is zeroed first.
        """
        found = self._slots.get(member)
        if found is None:
            size, cells = len(DirectMetric), self._shm_slots
            slots = range(self._first, self._first + PEER_SLOTS * size, size)
            found = next((slot for slot in slots if cells[slot] == member), 0)
            if not found:
                free = (slot for slot in slots if not self._owner.knows(cells[slot]))
                found = next(free, slots[-1])
                self._slots.pop(cells[found], None)
                for cell in range(found, found + size):
                    cells[cell] = 0
                cells[found] = member
            self._slots[member] = found
        return found

    def close_all(self) -> None:
        """Close all direct connections. `tick` dials again once no injected fault forbids it."""
        self._close_matching(lambda _: True)

    def _close_matching(self, matches: Callable[[int], bool]) -> None:
        for inbound in [
            inbound for inbound in self._inbound if inbound.sender and matches(inbound.sender)
        ]:
            self._forget(inbound)
        for member, states in self._lanes.items():
            for state in states:
                if state.outbound is not None and matches(member):
                    self._lose(member, state.outbound)
