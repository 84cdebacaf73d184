"""The raft node's own connections with other raft nodes; see transport/peers/tcp/connection.py.

The transport says who can be dialled, and hands over who has dialled this member. All else happens
here, so a transport that is killed or frozen costs nobody a heartbeat.

Where there is no connection, messages go by the transport; and so do all while links or edges are
broken on purpose, for the transport carries that out. To the actor, its recorder and its taps what
comes in looks as if the transport had brought it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import zmq

from trouped.actors.messages import PeerMessages
from trouped.actors.shared.layout import PEER_SLOTS, DirectMetric, RaftMetric
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.base.records import slotted
from trouped.transport.local.log import Logger
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.reject_log import GUEST_REFUSED, remote_of
from trouped.transport.peers.tcp.connection import Inbound, Outbound, Place
from trouped.transport.peers.tcp.dialer import Dialled, Handshakes
from trouped.transport.peers.zeromq.connection import Poll, Timing
from trouped.transport.shm.table import Cell, SharedTable

if TYPE_CHECKING:
    from trouped.transport.peers.zeromq.tls_tunnel import Security

LANES: Final = (Lane.CONTROL, Lane.APPEND)
PAUSE_SECONDS_MIN: Final = 0.1
PAUSE_SECONDS_MAX: Final = 2.0
LASTING_SECONDS: Final = 1.0
"""Who is lost sooner is dialled again later and later."""
STRANGERS_MAX: Final = 64
"""Connections whose first frame has not come yet."""
PER_MEMBER_MAX: Final = 8
MALFORMED: Final = "malformed: not a frame of a raft node, or out of its order"
_END: Final = int(zmq.POLLIN)
_ROOM_OR_END: Final = int(zmq.POLLIN | zmq.POLLOUT)
# Plain numbers where every message comes by, as in transport/local/streams.py.
_ROW: Final = len(DirectMetric)
_SENT: Final = int(DirectMetric.SENT)
_SENT_ITEMS: Final = int(DirectMetric.SENT_ITEMS)
_SENT_BYTES: Final = int(DirectMetric.SENT_BYTES)
_RECEIVED_BYTES: Final = int(DirectMetric.RECEIVED_BYTES)
_HANDLED: Final = int(DirectMetric.HANDLED)
_HANDLED_ITEMS: Final = int(DirectMetric.HANDLED_ITEMS)


@slotted
class _Way:
    """What goes to one member on one lane. Times are CLOCK_MONOTONIC in seconds."""

    outbound: Outbound | None = None
    is_dialling: bool = False
    next_try: float = 0.0
    pause: float = PAUSE_SECONDS_MIN


class Owner(Protocol):
    """The raft node."""

    log: Logger

    def may_be_direct(self) -> bool:
        """Whether no fault is set that only the transport can carry out."""

    def received(self, sender: int, lane: int, payloads: list[bytes], size: int) -> None:
        """Handle what has come."""

    def broken(self, member: int) -> None:
        """Something for a member was lost."""

    def knows(self, member: int) -> bool:
        """Whether somebody is a member."""


class Direct:
    """See the module docstring. One thread uses it: the actor's."""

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
        self._places: tuple[Place, ...] = ()
        self._ways: dict[int, list[_Way]] = {}
        self._guests: list[Inbound] = []
        self._handshakes = Handshakes(identity, run_dir, timing, security)
        self._poll.watch(self._handshakes.descriptor, self._take_made)
        self._poll.watch(self._handshakes.inbox, self._handed)
        for slot in range(PEER_SLOTS):  # as the incarnation before has left them
            word = self._first + slot * len(DirectMetric)
            self._shm_slots[word + DirectMetric.OUTBOUND] = 0
            self._shm_slots[word + DirectMetric.INBOUND] = 0

    # ---- sending ----

    def reaches(self, member: int) -> bool:
        """Whether nothing for a member needs the transport."""
        ways = self._ways.get(member)
        return ways is not None and all(way.outbound is not None for way in ways)

    def send(self, order: PeerMessages) -> tuple[PeerMessages, PeerMessages]:
        """Send what can go from here; return that, and the rest."""
        if not self._owner.may_be_direct():
            self.hang_up()
            return PeerMessages([], [], []), order
        if len(order.to) == 1:  # mostly, where little goes on
            nothing = PeerMessages([], [], [])
            is_sent = self._speak(order.to[0], order.lanes[0], order.payloads)
            return (order, nothing) if is_sent else (nothing, order)
        sent, rest = PeerMessages([], [], []), PeerMessages([], [], [])
        batches: dict[tuple[int, int], list[bytes]] = {}
        for member, lane, payload in zip(order.to, order.lanes, order.payloads, strict=True):
            batches.setdefault((member, lane), []).append(payload)
        for (member, lane), payloads in batches.items():
            part = sent if self._speak(member, lane, payloads) else rest
            part.to.extend([member] * len(payloads))
            part.lanes.extend([lane] * len(payloads))
            part.payloads.extend(payloads)
        return sent, rest

    def _speak(self, member: int, lane: int, payloads: Sequence[bytes]) -> bool:
        """Send something; False if there is no connection, or it was over."""
        ways = self._ways.get(member)
        outbound = ways[lane].outbound if ways is not None else None
        if outbound is None:
            return False
        was_full = outbound.is_full
        try:
            size, dropped = outbound.send(time.monotonic(), payloads)
        except OSError:
            self._lose(member, outbound)
            return False
        words, slot = self._shm_slots, self._slot(member)
        words[slot + _SENT_BYTES] += size
        words[slot + _SENT] += 1
        words[slot + _SENT_ITEMS] += len(payloads)
        if dropped:
            self._count(member, 0, dropped)
        if outbound.is_full and not was_full:
            self._poll.unwatch(outbound.socket.fileno())
            self._watch(member, outbound, _ROOM_OR_END)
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
        """There is room again, or the other side has hung up."""
        was_full = outbound.is_full
        try:
            if outbound.is_over():
                raise ConnectionResetError
            if was_full:
                self._count(member, *outbound.go_on(time.monotonic()))
        except OSError:
            self._lose(member, outbound)
            return
        if was_full and not outbound.is_full:
            self._poll.unwatch(outbound.socket.fileno())
            self._watch(member, outbound, _END)

    def _lose(self, member: int, outbound: Outbound) -> None:
        """A connection is over: what was on its way may be lost.

        With that of heartbeats the other ends, which takes longer to find out: it may be busy.
        """
        self._close(outbound)
        ways = self._ways[member]
        way = ways[outbound.lane]
        way.outbound = None
        way.next_try = time.monotonic() + way.pause
        way.pause = min(2 * way.pause, PAUSE_SECONDS_MAX)
        self._shm_slots[self._slot(member) + DirectMetric.FAILURES] += 1
        self._count_ends(member)
        self._owner.broken(member)
        other = ways[Lane.APPEND].outbound
        if outbound.lane == Lane.CONTROL and other is not None:
            self._lose(member, other)

    # ---- dialling ----

    def set_places(self, places: Iterable[Place], now: float) -> None:
        """Dial these members from now on, where there is no connection."""
        self._places = tuple(places)
        self.tick(now)

    def tick(self, now: float) -> None:
        """Dial who can be dialled, drop what has waited too long. For every heartbeat interval."""
        self._handshakes.refusals.write(self._owner.log)
        if not self._owner.may_be_direct():
            self.hang_up()
            return
        self._hang_up(lambda member: not self._owner.knows(member))
        for member, ways in self._ways.items():
            for way in ways:
                if way.outbound is None:
                    continue
                if now >= way.next_try:
                    way.pause = PAUSE_SECONDS_MIN
                if way.outbound.is_full:
                    self._count(member, 0, way.outbound.expire(now))
        for place in self._places:
            if self._owner.knows(place.member):
                ways = self._ways.setdefault(place.member, [_Way() for _ in LANES])
                for lane, way in zip(LANES, ways, strict=True):
                    if way.outbound is None and not way.is_dialling and now >= way.next_try:
                        way.is_dialling = True
                        self._handshakes.dial(place, lane)

    def _take_made(self) -> None:
        for made in self._handshakes.made():
            if isinstance(made, Dialled):
                self._begin(made)
            else:
                self._admit(made)

    def _begin(self, made: Dialled) -> None:
        """Use a connection to somebody, if it was made."""
        member, now = made.place.member, time.monotonic()
        way, outbound = self._ways[member][made.lane], made.outbound
        way.is_dialling = False
        if outbound is None:
            way.next_try = now + way.pause
            way.pause = min(2 * way.pause, PAUSE_SECONDS_MAX)
        elif not (self._owner.may_be_direct() and self._owner.knows(member)):
            outbound.socket.close()
        else:
            way.next_try = now + LASTING_SECONDS
            way.outbound = outbound
            self._count_ends(member)
            self._watch(member, outbound, _END)

    # ---- receiving ----

    def _handed(self) -> None:
        """Take who has dialled this member from the transport."""
        for guest in self._handshakes.handed(takes=self._owner.may_be_direct()):
            self._admit(guest)

    def _admit(self, guest: Inbound) -> None:
        strangers = [each for each in self._guests if not each.sender]
        if len(strangers) >= STRANGERS_MAX:
            self._forget(strangers[0])
        self._guests.append(guest)
        self._poll.watch(guest.socket.fileno(), partial(self._inbound_ready, guest))

    def _is_for_us(self, cluster_id: int, sender: int, receiver: int) -> bool:
        return (cluster_id, receiver) == self._identity and self._owner.knows(sender)

    def _inbound_ready(self, guest: Inbound) -> None:
        if not self._owner.may_be_direct():
            self.hang_up()
            if guest in self._guests:  # it has not said yet who it is
                self._forget(guest)
            return
        is_new = not guest.sender
        payloads, size, goes_on = guest.read(self._is_for_us)
        sender = guest.sender
        if sender:
            words, slot = self._shm_slots, self._slot(sender)
            words[slot + _RECEIVED_BYTES] += size
            self._shared.set_heard((slot - self._first) // _ROW, sender, time.monotonic_ns())
            words[slot + _HANDLED] += 1
            words[slot + _HANDLED_ITEMS] += len(payloads)
            if is_new:
                self._count_ends(sender)
                of_sender = [each for each in self._guests if each.sender == sender]
                if len(of_sender) > PER_MEMBER_MAX:
                    self._forget(of_sender[0])
        if not goes_on:
            if guest.is_malformed:
                self._handshakes.refusals.note(GUEST_REFUSED, MALFORMED, *remote_of(guest.socket))
            self._forget(guest)
        if payloads:
            self._owner.received(sender, guest.lane, payloads, size)

    def _forget(self, guest: Inbound) -> None:
        self._guests.remove(guest)
        self._close(guest)
        if guest.sender:
            self._count_ends(guest.sender)

    # ---- both ----

    def _count_ends(self, member: int) -> None:
        slot = self._slot(member)
        up = [way for way in self._ways.get(member, ()) if way.outbound is not None]
        self._shm_slots[slot + DirectMetric.OUTBOUND] = len(up)
        guests = [guest for guest in self._guests if guest.sender == member]
        self._shm_slots[slot + DirectMetric.INBOUND] = len(guests)

    def _close(self, end: Outbound | Inbound) -> None:
        self._poll.unwatch(end.socket.fileno())
        end.socket.close()

    def _slot(self, member: int) -> int:
        """Return the first word of a member's figures; a former member's are given up for it."""
        found = self._slots.get(member)
        if found is None:
            size, words = len(DirectMetric), self._shm_slots
            slots = range(self._first, self._first + PEER_SLOTS * size, size)
            found = next((slot for slot in slots if words[slot] == member), 0)
            if not found:
                free = (slot for slot in slots if not self._owner.knows(words[slot]))
                found = next(free, slots[-1])
                self._slots.pop(words[found], None)
                for word in range(found, found + size):
                    words[word] = 0
                words[found] = member
            self._slots[member] = found
        return found

    def hang_up(self) -> None:
        """End all connections; they are made anew when they may be."""
        self._hang_up(lambda _: True)

    def _hang_up(self, is_meant: Callable[[int], bool]) -> None:
        for guest in [guest for guest in self._guests if guest.sender and is_meant(guest.sender)]:
            self._forget(guest)
        for member, ways in self._ways.items():
            for way in ways:
                if way.outbound is not None and is_meant(member):
                    self._lose(member, way.outbound)
