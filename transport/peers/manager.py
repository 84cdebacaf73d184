"""All links of one member, over ZeroMQ TCP.

Every member listens with one PULL socket and dials each peer with three PUSH sockets: heartbeats,
votes and small answers never queue behind appends, nor those behind a snapshot. PULL takes one
frame from each connection in turn, so this holds at the receiver too. A frame names its cluster,
sender, receiver, protocol and place (wire.py); what does not fit is counted by reason, logged at
most once a second, and harms nothing.

Rules:
1. No call waits. What a connection can't take waits in its outbox, at most an election timeout
   and within a bound, or is dropped and reported (`unreachable`).
2. Order holds within a lane, as long as the sender's link lives; a frame older than one taken
   of the same link is rejected, so nothing is taken twice.
3. Times of libzmq's own liveness checks derive from the heartbeat interval: defaults leave a link
   dead for seconds after a cut was mended.
4. A peer is *lost* when it closed the connection of heartbeats that was alive, and refuses a new
   one: its process is gone. Whoever restarts just its transport keeps the port open meanwhile.
5. A member that was removed and still speaks is told so: it is dialled for that (one_shot.py).
6. Whoever does not answer, or asks, is told who the members are: they may not know each other yet.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType
from typing import Any, Final

import zmq

from trouped.base.records import slotted
from trouped.kv.version import RELEASE, VERSION
from trouped.transport.local.log import Logger
from trouped.transport.peers.address import Resolver, split_urls
from trouped.transport.peers.faults import Fault, Faults
from trouped.transport.peers.frame import (
    ASK,
    CONNECTION_OF_LANE,
    HEADER,
    INTRODUCE,
    PING,
    PONG,
    PROTOCOL_VERSION,
    Header,
    MembershipStatus,
    Probe,
    Reason,
    decode_header,
    decode_payloads,
    decode_probe,
    pack_version,
)
from trouped.transport.peers.lanes import CHANNELS, Lane
from trouped.transport.peers.membership.announce import (
    MemberAnnouncement,
    Question,
    Stranger,
    UnknownPeers,
)
from trouped.transport.peers.membership.one_shot import OneShotSender, Word
from trouped.transport.peers.peer import Link, PeerMember
from trouped.transport.peers.plaintext_policy import (
    lists_plaintext_peer,
    may_be_first_release,
    reaches_plaintext_peer,
)
from trouped.transport.peers.tcp.connection import Place
from trouped.transport.peers.zeromq.connection import Connection, Context, Poll
from trouped.transport.peers.zeromq.listener import LOG_SECONDS, Listener, PeerSettings, open_door

__all__ = ["PeerMember", "PeerSettings", "Peers", "Received"]

DIAL_SECONDS: Final = 0.25
ACTIVE_HEARTBEATS: Final = 10
PING_HEARTBEATS: Final = 5
"""Who answers is asked this seldom; who does not, with each heartbeat."""
NOBODY: Final[Mapping[int, tuple[str, ...]]] = MappingProxyType({})
_RAFT_LANES: Final = (Lane.CONTROL, Lane.APPEND)


@slotted
class Received:
    """Payloads of peers in the order of their arrival, as columns."""

    senders: list[int]
    lanes: list[int]
    payloads: list[bytes]


class Peers:
    """See the module docstring. One thread uses it; `faults` and `stats` are for any other."""

    def __init__(self, settings: PeerSettings, poll: Poll, log: Logger) -> None:
        """Listen. Raises PeerUrlError and PeerBindError."""
        self.settings = settings
        self.faults = Faults()
        self.links: dict[int, Link] = {}
        self.received = Received([], [], [])
        self.lost: list[int] = []
        self.dropped = self.lost_frames = 0
        self.received_bytes = self._sent_before = 0
        self.cluster_version = 0
        self.applied_index = 0
        """This member's, to be told to the others."""
        self.standing = MembershipStatus.UNKNOWN
        """What peers have told of this member. It is new only if none of them says otherwise."""
        self.heard_directly: Callable[[int], float] = lambda _: 0.0
        """Tells when the raft node has heard last of a peer's (direct.py)."""
        self._version = pack_version(VERSION)
        self._poll = poll
        self._resolver = Resolver()
        self._names: list[str] = []
        self._listed: set[int] = set()  # by the database, as opposed to strangers
        self._accepts_http_peers = settings.tls is not None and settings.tls.accepts_http_peers
        self._introduction = b""
        self._strangers = UnknownPeers()
        self._removed: Mapping[int, tuple[str, ...]] = {}
        self._asked = False
        self._log = log
        self._next_ping = self._next_dial = self._next_log = self._stand_at = 0.0
        self._context: Context = zmq.Context()
        self._door = open_door(settings)
        self._visits = OneShotSender(
            self._context, poll, settings.timing, settings.keys, self._door
        )
        self._listener = Listener(self._context, settings, poll, log, self._accept, self._door)
        self._reject = self._listener.reject
        try:
            self._listener.open()
        except (OSError, ValueError):
            self.close()
            raise

    def close(self) -> None:
        """Close everything without waiting."""
        for link in self.links.values():
            link.close()
        self.links = {}
        self._visits.close()
        self._listener.close()
        if self._door is not None:
            self._door.close()
        self._context.term()

    # ---- members ----

    def set_members(
        self,
        members: Iterable[PeerMember],
        removed: Mapping[int, tuple[str, ...]] = NOBODY,
        *,
        index: int = 0,
        strangers: Iterable[PeerMember] = (),
    ) -> None:
        """Keep links to exactly these members, this one excepted; changed ones are dialled anew.

        `removed` holds the URLs of former members by id, `index` is the log's that all this is as
        of. `strangers` are members too, but by their own word alone.
        """
        now = time.monotonic()
        wanted = {member.id: member for member in members}
        self._listed = set(wanted)
        self._removed = removed
        self._asked = False
        self._introduction = b""
        if self.settings.member_id in wanted:
            listed = tuple(wanted.values())
            self._introduction = MemberAnnouncement(index, listed, self.cluster_version).encode()
        wanted |= {member.id: member for member in strangers}
        self._names = [member.name for member in wanted.values() if member.name]
        wanted.pop(self.settings.member_id, None)
        kept: dict[int, Link] = {}
        for member in wanted.values():
            link = self.links.get(member.id)
            if link is None:
                link = self._new_link(member)
            link.member = member
            kept[member.id] = link
        for member_id, link in self.links.items():
            if member_id not in kept:
                self._sent_before += link.sent_bytes
                link.close()
        self.links = kept
        self._dial(now)

    def expect(self, members: Iterable[PeerMember]) -> None:
        """Take members for such before the database lists them, or they say so themselves."""
        now = time.monotonic()
        for member in members:
            if member.id != self.settings.member_id:
                self._strangers.meet(member, now)

    @property
    def has_strangers(self) -> bool:
        """Whether somebody has asked for the members, or is one who was not listed then."""
        return self._asked or bool(self._strangers)

    def strangers(self, listed: Container[int]) -> list[Stranger]:
        """Return who says to be a member and is not listed."""

        def heard(member_id: int) -> float:
            link = self.links.get(member_id)
            return link.heard if link else 0.0

        return self._strangers.left(listed, heard, time.monotonic())

    def _route(self, member_id: int) -> tuple[int, int, int, int]:
        session = random.SystemRandom().getrandbits(64)
        return self.settings.cluster_id, self.settings.member_id, member_id, session

    def _new_link(self, member: PeerMember) -> Link:
        settings = self.settings
        route, owner = self._route(member.id), _LinkOwner(self, member.id)
        return Link(
            member,
            [
                Connection(
                    self._context,
                    self._poll,
                    owner,
                    channel=channel,
                    timing=settings.timing,
                    keys=settings.keys,
                    door=self._door,
                    route=route,
                )
                for channel in CHANNELS
            ],
        )

    def _dial(self, now: float) -> None:
        self._next_dial = now + DIAL_SECONDS
        for link in self.links.values():
            link.dial(self._resolver, self.settings.keys, self._names, now)

    # ---- plaintext beside TLS ----

    @property
    def refuses_plaintext(self) -> bool:
        """Whether this member listens by TLS and will not accept plaintext there again."""
        door = self._door
        listens = self.settings.tls is not None and bool(self.settings.tls.descriptors)
        return (
            listens
            and door is not None
            and not (door.fallback.is_enabled or self._accepts_http_peers)
        )

    def end_fallback(self) -> None:
        """Stop falling back to plaintext: no member runs release 0.1."""
        if self._door is not None:
            self._door.fallback.is_enabled = False

    def _limit_plaintext(self) -> None:
        """Allow no more plaintext than the listed members need now."""
        tls, door = self.settings.tls, self._door
        if tls is None or door is None or tls.keeps_plaintext or not self._introduction:
            return
        links = [link for member_id, link in self.links.items() if member_id in self._listed]
        door.fallback.is_enabled = door.fallback.is_enabled and may_be_first_release(links)
        self._accepts_http_peers = self._accepts_http_peers and lists_plaintext_peer(links)
        door.fallback.has_http_peer = self._accepts_http_peers and reaches_plaintext_peer(links)

    # ---- sending ----

    def send(self, to: Sequence[int], lanes: Sequence[int], payloads: Sequence[bytes]) -> None:
        """Send `payloads[i]` to member `to[i]` on lane `lanes[i]`; never waits.

        What is for nobody we know is counted as dropped.
        """
        now = time.monotonic()
        table = self.faults.table
        touched: dict[Connection, None] = {}
        for member_id, lane, payload in zip(to, lanes, payloads, strict=True):
            link = self.links.get(member_id)
            too_long = len(payload) + HEADER.size + 4 > self.settings.frame_bytes_max
            if too_long:
                self._tell_too_long(now, member_id, len(payload))
            if link is None or too_long or (lane == Lane.HASH and not link.release):
                self._note_dropped(link, [lane])
                continue
            fault = self.faults.of(member_id, now) if table else None
            connection = self._put(link, now, lane, payload, fault)
            if connection is not None:
                touched[connection] = None
        for connection in touched:
            connection.flush(now)

    def _put(
        self, link: Link, now: float, lane: int, payload: bytes, fault: Fault | None
    ) -> Connection | None:
        """Queue one payload as the link's fault says; return the connection to flush."""
        connection = link.connections[CONNECTION_OF_LANE[lane]]
        copies = 1
        if fault is not None:
            if fault.cut_out or random.random() < fault.drop_ratio:
                return None
            if random.random() < fault.duplicate_ratio:
                copies = 2
            if fault.delay_seconds:
                now += fault.delay_seconds
                self._poll.wake_at(now)
        for _ in range(copies):
            dropped = connection.put(now, lane, payload)
            if dropped:
                self._note_dropped(link, dropped)
        return None if fault is not None and fault.paused else connection

    def _tell_too_long(self, now: float, member_id: int, size: int) -> None:
        """Log it, once a second at most: it is a bug, and sending it again is no cure."""
        if now >= self._next_log:
            self._next_log = now + LOG_SECONDS
            self._log.error(
                "dropped a message that is longer than a frame",
                **{"remote-peer-id": f"{member_id:x}"},
                bytes=size,
            )

    def _note_dropped(self, link: Link | None, lanes: Sequence[int]) -> None:
        self.dropped += len(lanes)
        if link is not None:
            link.dropped += len(lanes)
            link.unreachable = link.unreachable or any(lane in _RAFT_LANES for lane in lanes)

    # ---- what becomes of connections ----

    def connection_up(self, member_id: int, connection: Connection) -> None:
        """Send what waits; a peer that takes a connection again is not lost."""
        link = self.links[member_id]
        now = time.monotonic()
        if connection is link.connections[0]:
            link.closed_at = None
            self._ping(link, now)
        fault = self.faults.of(member_id, now)
        if fault is None or not fault.paused:
            connection.flush(now)

    def connection_down(self, member_id: int, connection: Connection) -> None:
        """What libzmq held is gone. With heartbeats gone, all else is dialled afresh.

        A TLS handshake in progress is left to finish: it is fresh, and costly to repeat.
        """
        link = self.links[member_id]
        link.failures += 1
        link.unreachable = True
        if connection is not link.connections[0]:
            return
        now = time.monotonic()
        silence = self.settings.timing.silence_seconds
        if now - max(link.heard, self.heard_directly(member_id)) < 0.75 * silence:
            link.closed_at = now
        link.forget()
        for other in link.connections[1:]:
            if other.target is not None and (other.up or not other.target.is_secure):
                other.dial(other.target)

    def connection_failed(self, member_id: int, connection: Connection) -> None:
        """Nobody takes the connection. After a while another address is tried."""
        link = self.links[member_id]
        link.failures += 1
        if connection is link.connections[0] and link.closed_at is not None:
            link.closed_at = None
            self.lost.append(member_id)
        if connection.target is not None:
            self._resolver.refresh(connection.target.host, time.monotonic())

    # ---- receiving ----

    def take(self) -> Received:
        """Return what has been received since the last call."""
        received = self.received
        if received.payloads:
            self.received = Received([], [], [])
        return received

    def _accept(self, frame: bytes, key: str) -> None:
        header = decode_header(frame)
        if header is None:
            self._reject(Reason.MALFORMED, f"{len(frame)} bytes")
            return
        now = time.monotonic()
        reason = self._check(header, key)
        if reason is not None:
            if not self._hear_stranger(header, reason, frame, key, now):
                self._reject(reason, f"member {header.sender:x}")
            return
        link = self.links[header.sender]
        fault = self.faults.of(header.sender, now) if self.faults.table else None
        if fault is not None and fault.cut_in:
            return
        payloads = decode_payloads(frame, header.payload_count)
        if payloads is None:
            self._reject(Reason.MALFORMED, f"member {header.sender:x}")
            return
        incoming = link.incoming[CONNECTION_OF_LANE[header.lane]]
        lost = incoming.lost
        if not incoming.accept(header.session, header.counter):
            self._reject(Reason.STALE, f"member {header.sender:x}")
            return
        self.lost_frames += incoming.lost - lost
        link.heard = now
        link.received_bytes += len(frame)
        self.received_bytes += len(frame)
        if header.lane == INTRODUCE:
            return  # they know each other already
        if header.lane >= PING:
            self._probed(link, header.lane, payloads, now)
            return
        received = self.received
        received.payloads += payloads
        received.senders += [header.sender] * header.payload_count
        received.lanes += [header.lane] * header.payload_count

    def _hear_stranger(
        self, header: Header, reason: Reason, frame: bytes, key: str, now: float
    ) -> bool:
        """Tell whether somebody who is no member here has said something of use."""
        if header.lane == ASK and header.version == PROTOCOL_VERSION:
            return self._answer(header, frame, key.encode())
        if header.lane == INTRODUCE and not header.receiver:
            return True  # an answer that comes once more: this member has begun meanwhile
        if reason != Reason.SENDER:
            return False
        if header.sender in self._removed:
            self._bid_farewell(header.sender, key.encode())
            return False
        payloads = decode_payloads(frame, header.payload_count)
        if header.receiver != self.settings.member_id or not payloads:
            return False
        if header.lane == PONG:
            probe = decode_probe(payloads[0])
            if probe is not None and probe.standing == MembershipStatus.REMOVED:
                self.standing = MembershipStatus.REMOVED
                return True
        elif header.lane == INTRODUCE:
            with suppress(ValueError):
                introduction = MemberAnnouncement.decode(payloads[0])
                member = introduction.find(header.sender)
                if member and introduction.find(header.receiver) and self._holds(key, member):
                    self._strangers.meet(member, now)
        return header.sender in self._strangers

    def _holds(self, key: str, member: PeerMember) -> bool:
        keys = self.settings.keys
        return keys is None or key.encode() in keys.of(member.name, self._names)

    def _check(self, header: Header, key: str) -> Reason | None:
        """Return why a frame is not for this member or not from a peer; None if it is."""
        if header.version != PROTOCOL_VERSION or header.lane not in CONNECTION_OF_LANE:
            return Reason.VERSION
        if header.cluster_id != self.settings.cluster_id:
            return Reason.CLUSTER
        link = self.links.get(header.sender)
        if link is None:
            return Reason.SENDER
        if header.receiver != self.settings.member_id:
            return Reason.RECEIVER
        return None if self._holds(key, link.member) else Reason.KEY

    # ---- liveness ----

    def _ping(self, link: Link, now: float) -> None:
        link.ping_at = now + (PING_HEARTBEATS - 0.5) * self.settings.timing.heartbeat_seconds
        if link.active_since is None and self._introduction:
            self._say(link, INTRODUCE, self._introduction, now)
        self._probe(link, PING, time.monotonic_ns(), now)

    def _probe(self, link: Link, lane: int, sent_ns: int, now: float) -> None:
        standing = (
            MembershipStatus.BOOTSTRAPPED if link.member.bootstrapped else MembershipStatus.NEW
        )
        body = Probe(
            sent_ns,
            self._version,
            self.cluster_version,
            standing,
            self.applied_index,
            RELEASE,
            int(self.settings.run_dir is not None),
            int(self.settings.tls is not None and not self.settings.descriptors),
        ).encode()
        self._say(link, lane, body, now)

    def _say(self, link: Link, lane: int, body: bytes, now: float) -> None:
        """Send it at once or not at all."""
        if not link.connections[0].up:
            return
        fault = self.faults.of(link.member.id, now) if self.faults.table else None
        connection = self._put(link, now, lane, body, fault)
        if connection is not None:
            connection.flush(now)

    def _probed(self, link: Link, lane: int, bodies: Sequence[bytes], now: float) -> None:
        for body in bodies:
            probe = decode_probe(body)
            if probe is None:
                self._reject(Reason.MALFORMED, f"probe of member {link.member.id:x}")
                continue
            if probe.standing == MembershipStatus.REMOVED:
                self.standing = MembershipStatus.REMOVED
                continue
            link.version, link.cluster_version = probe.version, probe.cluster_version
            link.applied_index, link.release = probe.applied_index, probe.release
            link.takes_direct, link.tls_only = bool(probe.takes_direct), bool(probe.tls_only)
            if lane == PING:
                self._probe(link, PONG, probe.sent_ns, now)
            else:
                link.answer(now, max(0.0, (time.monotonic_ns() - probe.sent_ns) / 1e9))
                link.standing = probe.standing

    def _stand(self, now: float) -> None:
        """Conclude from what peers say of this member: some may not have heard that it was up."""
        told = [link.standing for link in self.links.values() if link.standing]
        if not told:
            return
        self._stand_at = self._stand_at or now + self.settings.timing.election_seconds
        if MembershipStatus.BOOTSTRAPPED in told:
            self.standing = MembershipStatus.BOOTSTRAPPED
        elif len(told) == len(self.links) or now >= self._stand_at:
            self.standing = MembershipStatus.NEW

    def tick(self, now: float) -> None:
        """Ping at heartbeat pace, drop what has waited too long, dial, log; call it often."""
        timing = self.settings.timing
        ping = now >= self._next_ping
        if ping:
            self._next_ping = now + timing.heartbeat_seconds
        patience = ACTIVE_HEARTBEATS * max(timing.heartbeat_seconds, 0.1)
        for member_id, link in self.links.items():
            for connection in link.connections:
                dropped = connection.outbox.expire(now)
                if dropped:
                    self._note_dropped(link, dropped)
                fault = self.faults.of(member_id, now) if self.faults.table else None
                if fault is None or not fault.paused:
                    connection.flush(now)
                    due = connection.outbox.next_due()
                    if fault is not None and due is not None and due > now:
                        self._poll.wake_at(due)
            if link.active_since is not None and now - link.answered > patience:
                link.forget()
            if ping and (link.active_since is None or now >= link.ping_at):
                self._ping(link, now)
                if link.active_since is None:  # somebody else may have its address now
                    for host, _ in split_urls(link.member.urls):
                        self._resolver.refresh(host, now)
        if self.standing == MembershipStatus.UNKNOWN:
            self._stand(now)
        if now >= self._next_dial:
            self._dial(now)
            self._visits.tick(now)
        self._limit_plaintext()
        self._listener.tick(now)

    def _bid_farewell(self, member_id: int, key: bytes) -> None:
        """Tell a former member that still speaks that it was removed.

        `key` is the one that it has shown: its name may have another owner by now.
        """
        body = Probe(0, self._version, 0, MembershipStatus.REMOVED).encode()
        word = Word(self._route(member_id), PONG, lambda: body)
        self._visits.begin(member_id, self._removed[member_id], key, word)

    def _answer(self, header: Header, frame: bytes, key: bytes) -> bool:
        """Tell who asks who the members are, by the database as it is now; False if nobody does."""
        payloads = decode_payloads(frame, header.payload_count)
        try:
            question = Question.decode(payloads[0] if payloads else b"")
        except ValueError:
            return False
        places = question.places(self.settings.urls)
        for link in self.links.values():
            if not set(places).isdisjoint(link.member.urls):
                link.shown_key = key
        route = (self.settings.cluster_id, self.settings.member_id, 0, header.session)
        word = Word(route, INTRODUCE, lambda: self._introduction)
        if self._visits.begin(header.session, places, key, word):
            self._asked = True
            self._poll.wake_at(0.0)
        return True

    def take_unreachable(self) -> list[int]:
        """Return the peers for whom messages of raft were dropped since the last call."""
        found = [member_id for member_id, link in self.links.items() if link.unreachable]
        for member_id in found:
            self.links[member_id].unreachable = False
        return found

    def take_lost(self) -> list[int]:
        """Return the peers that have gone since the last call."""
        lost, self.lost = self.lost, []
        return lost

    def places(self) -> list[Place]:
        """Return the peers whose raft nodes can be dialled."""
        if self.settings.run_dir is None:
            return []
        return [link.place for link in self.active() if link.place is not None]

    # ---- figures ----

    def active(self) -> list[Link]:
        """Return the links to peers that answer."""
        return [link for link in self.links.values() if link.active_since is not None]

    @property
    def rejected(self) -> list[int]:
        """How much was rejected, by Reason."""
        return self._listener.rejected

    @property
    def inbound_closed(self) -> int:
        """How many connections of others ended."""
        return self._listener.closed

    @property
    def sent_bytes(self) -> int:
        """Bytes of frames sent, to former members too."""
        return self._sent_before + sum(link.sent_bytes for link in self.links.values())

    def lowest_version(self) -> int:
        """Return the lowest server version of all members, packed; 0 while one is unknown."""
        return min([self._version, *(link.version for link in self.links.values())])

    def lowest_release(self) -> int:
        """Return one more than the lowest release of all members; 0 while one is unknown."""
        links = self.links.values()
        if not all(link.version for link in links):
            return 0
        return min([RELEASE, *(link.release for link in links)]) + 1

    def find(self, peer: int | str | None) -> list[int]:
        """Return the ids of the peers meant by an id, an id in hexadecimal, a name, or None: all.

        Any thread may ask. Raises LookupError.
        """
        links = dict(self.links)
        if peer is None or peer == "":
            return list(links)
        found = [
            member_id
            for member_id, link in links.items()
            if peer in (member_id, f"{member_id:x}", link.member.name)
        ]
        if not found:
            raise LookupError(f"no peer {peer}")
        return found

    def stats(self) -> dict[str, Any]:
        """Return a table of all links for people; any thread may ask."""
        now = time.monotonic()
        return {
            "peers": [link.table(now) for link in list(self.links.values())],
            "dropped": self.dropped,
            "lost_frames": self.lost_frames,
            "inbound_closed": self.inbound_closed,
            "rejected": {reason.name.lower(): self.rejected[reason] for reason in Reason},
            "encrypted": self.settings.keys is not None or self.settings.tls is not None,
        }


class _LinkOwner:
    """Tells Peers whose connection it is that something became of."""

    __slots__ = ("_member_id", "_peers")

    def __init__(self, peers: Peers, member_id: int) -> None:
        self._peers = peers
        self._member_id = member_id

    def connection_up(self, connection: Connection) -> None:
        """It can carry messages now, or again."""
        self._peers.connection_up(self._member_id, connection)

    def connection_down(self, connection: Connection) -> None:
        """It ended."""
        self._peers.connection_down(self._member_id, connection)

    def connection_failed(self, connection: Connection) -> None:
        """A try failed."""
        self._peers.connection_failed(self._member_id, connection)
