"""Ordered message streams between actors, with sequence numbers and gap detection.

ZeroMQ is fast but not reliable: when a receiver dies, its queued messages vanish without an error.
So the messages from one actor to another travel in a numbered sequence, called a *stream*. The
actors with which an actor exchanges messages are its *neighbours*. An *incarnation* is one lifetime
of an actor's process, and is numbered. The protocol is:

1. The receiver chooses a stream id and sends a Hello message, which it repeats until it is
   answered. The Hello is outside any stream. It holds the receiver's incarnation, the stream id,
   and a number that tells the sender where to resume.
2. The sender closes its old socket, connects to the incarnation named in the Hello, and sends a
   Welcome message as message 0 of the new stream. The sender sends nothing before it has received a
   Hello.
3. The receiver drops messages that do not carry the current stream id. On a gap in the sequence,
   the receiver opens a new stream that resumes from what it has received, so it never skips a
   message. Messages that an ended stream did not deliver are counted as lost (`SharedTable.lost`).
4. An actor that receives a Hello from a new incarnation of a neighbour replies with its own Hello,
   so that the stream in the opposite direction is reopened too.
5. Sends never block. A message that does not fit into the socket's queue is dropped and counted,
   and the receiver detects the gap.

Invariants: there is at most one incoming and one outgoing stream per neighbour. Sequence numbers
start at 0 and increase by 1. A stream id is (receiver incarnation << 32) + epoch, where the epoch
counts the streams that the receiver has opened. So an id is never reused.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import zmq

from trouped.base.records import message
from trouped.transport.local.address import mailbox_address
from trouped.transport.local.codec import Codec
from trouped.transport.local.edge_faults import EdgeFaults
from trouped.transport.shm.recorder import Kind, Recorder
from trouped.transport.shm.table import Cell, Edge, SharedTable

Received = tuple[str, Any, int, int, int, int]
"""A received message: (sender, message, item count, send time in ns, sequence, size in bytes)."""
Correlations = Mapping[type, Callable[[Any], int]]
_HEADER: Final = struct.Struct("<BIQQIQ")
"""The frame header: sender, incarnation, stream, sequence, item count, send time in ns."""
_DATAGRAM: Final = 0
_OUT: Final = int(Kind.OUT)
_DROPPED: Final = int(Kind.DROPPED)
_READABLE: Final = int(zmq.POLLIN)
# Plain integers for the hot path, where an enum lookup would cost more than the update itself.
_SENT: Final = int(Edge.SENT)
_SENT_BYTES: Final = int(Edge.SENT_BYTES)
_SENT_ITEMS: Final = int(Edge.SENT_ITEMS)
_HANDLED: Final = int(Edge.HANDLED)
_HANDLED_ITEMS: Final = int(Edge.HANDLED_ITEMS)
HELLO_SECONDS_MIN: Final = 0.004
HELLO_SECONDS_MAX: Final = 0.2
HELLO_NEW_STREAM_AFTER: Final = 8
SEND_HWM: Final = 10_000


@message
class Hello:
    """An actor's request that another actor start a new message stream to it.

    `sender` is the requesting actor. `have` tells the other actor where to resume, and its meaning
    depends on the pair of actors. For example, the applier sends its applied index, so that the
    raft node sends the entries after that index.
    """

    sender: str
    incarnation: int
    stream: int
    have: int


@message
class Welcome:
    """The first message of every stream between two actors, sent in reply to a Hello request.

    It names the sending actor and its incarnation, a number that changes when that actor's process
    restarts. The meaning of `info` depends on the sending actor: the applier, for example, sends
    its applied index.
    """

    sender: str
    incarnation: int
    info: list[int]


class _Incoming:
    __slots__ = (
        *("answered", "expected", "incarnation", "next_hello", "pause", "hellos_sent", "stream"),
        "taken_late",
    )

    def __init__(self) -> None:
        self.stream = 0
        self.incarnation = 0
        self.expected = 0
        self.answered = False
        self.next_hello = 0.0
        self.pause = HELLO_SECONDS_MIN
        self.hellos_sent = 0
        self.taken_late = 0
        """The number of messages from ended streams that are queued but not yet handled."""


class _Outgoing:
    __slots__ = ("dropped", "incarnation", "sequence", "socket", "stream")

    def __init__(self) -> None:
        self.stream = 0
        self.incarnation = 0
        self.sequence = 0
        self.dropped = 0
        self.socket: zmq.Socket[bytes] | None = None


def has_more(socket: zmq.Socket[bytes]) -> bool:
    """Return whether a frame is ready to read. This costs half as much as catching zmq.Again."""
    events: int = socket.getsockopt(zmq.EVENTS)  # type: ignore[assignment]
    return bool(events & _READABLE)


class Links:
    """The message streams between one actor and its neighbours, the actors that it talks to.

    Only the actor's thread may use this object.
    """

    def __init__(
        self,
        *,
        shm: SharedTable,
        name: str,
        incarnation: int,
        run_dir: Path,
        neighbours: Iterable[str],
        codec: Codec,
        have: Callable[[str], int],
        welcome: Callable[[str, int], list[int]],
        clock: Callable[[], float],
        correlations: Correlations | None = None,
    ) -> None:
        """Bind the actor's mailbox socket, and set the hooks for opening message streams.

        This actor requests a stream with a Hello message, and `have(sender)` tells that sender
        where to resume. `welcome(receiver, have)` is called when another actor has requested a
        stream, and returns the `info` field of the Welcome reply. `correlations` maps a message
        class to a function that returns a message's correlation id. That id links related messages
        in the flight recorder, the actor's ring buffer of recent messages.
        """
        self.recorder = Recorder(shm, name, incarnation)
        self.taken: Received | None = None
        """The stream message last taken from the mailbox, until the actor starts handling it."""
        self.on_sent: Callable[[str, Any, int, int, int, int], None] | None = None
        """An optional tracing hook that is called for each message that this actor sends.

        The hook receives (receiver, message, item count, send time, sequence number, size).
        """
        self.correlations: Correlations = correlations or {}
        self.faults: EdgeFaults | None = None
        self._shm = shm
        self._shm_slots = shm.slots
        self._name = name
        self._incarnation = incarnation
        self._run_dir = run_dir
        self._codec = codec
        self._have = have
        self._welcome = welcome
        self._clock = clock
        self._epoch = 0
        self._position = shm.position(name)
        self._incoming = {neighbour: _Incoming() for neighbour in neighbours}
        self._outgoing = {neighbour: _Outgoing() for neighbour in self._incoming}
        self._positions = {peer: shm.position(peer) for peer in self._incoming}
        self._edges_out = {peer: shm.edge(name, peer) for peer in self._incoming}
        self._edges_in = {peer: shm.edge(peer, name) for peer in self._incoming}
        self._senders = [
            (edge + _SENT, self._incoming[peer]) for peer, edge in self._edges_in.items()
        ]
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context.instance()
        self._waiting = True
        self.socket = self._context.socket(zmq.PULL)
        self.socket.setsockopt(zmq.LINGER, 0)
        self.socket.setsockopt(zmq.RCVHWM, SEND_HWM)
        self.socket.bind(mailbox_address(run_dir, name, incarnation))

    def start(self) -> None:
        """Ask every neighbouring actor to open a stream to this one, by sending a Hello."""
        for peer in self._incoming:
            self._open_incoming(peer)

    def next_hello(self) -> float | None:
        """Return the time at which `tick` must next run, or None if nothing is pending.

        `tick` is needed to repeat an unanswered Hello (a request to open a message stream), or to
        send a frame that an injected fault has delayed.
        """
        if self.faults is not None and (due := self.faults.next_due) is not None:
            return due
        if not self._waiting:
            return None
        times = [state.next_hello for state in self._incoming.values() if not state.answered]
        self._waiting = bool(times)
        return min(times, default=None)

    def tick(self, now: float) -> None:
        """Repeat unanswered stream requests (Hello), and send fault-delayed frames, if due."""
        if self.faults is not None:
            self.faults.release(now, {peer: out.stream for peer, out in self._outgoing.items()})
            if self.faults.idle:
                self.faults = None
        for peer, state in self._incoming.items():
            if not state.answered and state.next_hello <= now:
                if state.hellos_sent >= HELLO_NEW_STREAM_AFTER:
                    self._open_incoming(peer)
                else:
                    self._send_hello(peer, state, now)

    def has(self, name: str) -> bool:
        """Return whether the named actor is one with which this actor exchanges messages."""
        return name in self._outgoing

    def is_open(self, receiver: str) -> bool:
        """Return whether the receiver has opened a stream from this actor."""
        return self._outgoing[receiver].stream != 0

    def send(self, receiver: str, body: object, items: int = 1) -> bool:
        """Send a message without blocking; return False if it was dropped (which is counted)."""
        out = self._outgoing[receiver]
        edge = self._edges_out[receiver]
        if out.socket is None or not out.stream:
            self._shm_slots[edge + Edge.DROPPED] += 1
            return False
        data = self._codec.encode(body)
        now, sequence = time.monotonic_ns(), out.sequence
        header = _HEADER.pack(self._position, self._incarnation, out.stream, sequence, items, now)
        out.sequence = sequence + 1
        slots = self._shm_slots
        try:
            if self.faults is None:
                out.socket.send(header + data, zmq.NOBLOCK)
            else:
                self._send_faulty(self.faults, receiver, body, out, header + data)
        except zmq.Again:
            out.dropped += 1
            slots[edge + Edge.DROPPED] += 1
            self._record(_DROPPED, receiver, body, items, now, sequence, len(data))
            return False
        if self.recorder.enabled:
            self._record(_OUT, receiver, body, items, now, sequence, len(data))
        slots[edge + _SENT] = out.sequence
        slots[edge + _SENT_BYTES] += len(data)
        slots[edge + _SENT_ITEMS] += items
        return True

    def _send_faulty(
        self, faults: EdgeFaults, receiver: str, body: Any, out: _Outgoing, frame: bytes
    ) -> None:
        socket = out.socket
        assert socket is not None
        faults.send(
            receiver,
            self._codec.tag(body),
            out.stream,
            frame,
            lambda held: None if socket.closed else socket.send(held, zmq.NOBLOCK),
        )

    def note_sent(self, receiver: str, body: Any, items: int) -> None:
        """Record a message as sent to actor `receiver`, without sending it.

        The record goes into the flight recorder, this actor's ring buffer of recent messages. This
        is for messages that went straight to another member over a direct TCP connection, instead
        of through `receiver`.
        """
        if self.recorder.enabled:
            size = sum(map(len, body.payloads))
            self._record(_OUT, receiver, body, items, time.monotonic_ns(), 0, size)

    def _record(
        self, kind: int, receiver: str, body: Any, items: int, now: int, sequence: int, size: int
    ) -> None:
        correlate = self.correlations.get(type(body))
        correlation = operations = 0
        if correlate is not None:
            correlation, operations = correlate(body), getattr(body, "operations", 0)
        self.recorder.note(
            kind,
            self._codec.tags[type(body)],
            self._positions[receiver],
            sequence,
            items,
            size,
            correlation,
            now,
            0,
            0,
            operations,
        )
        if self.on_sent is not None and kind == _OUT:
            self.on_sent(receiver, body, items, now, sequence, size)

    def accept(self, frame: bytes) -> Received | None:
        """Check a received frame's stream id and sequence number, and return its message.

        Returns None for a Hello (a request to open a stream), which is handled here, and for a
        frame that does not belong to the sender's current stream. A frame that is out of sequence
        also yields None, and makes this actor request a new stream.
        """
        position, incarnation, stream, sequence, items, sent_ns = _HEADER.unpack_from(frame)
        sender = self._shm.names[position]
        payload = memoryview(frame)[_HEADER.size :]
        if stream == _DATAGRAM:
            self._on_hello(self._codec.decode(payload))
            return None
        state = self._incoming[sender]
        edge = self._edges_in[sender]
        if stream != state.stream:
            return None
        if sequence != state.expected:
            self._shm_slots[edge + Edge.GAPS] += 1
            self._open_incoming(sender)
            return None
        state.expected += 1
        body = self._codec.decode(payload)
        if sequence == 0:
            state.answered = True
            state.incarnation = incarnation
        self._shm_slots[edge + _HANDLED_ITEMS] += items
        return sender, body, items, sent_ns, sequence, len(payload)

    def handled(self, sender: str) -> None:
        """Count one message from `sender` as handled, which lowers the mailbox depth."""
        state = self._incoming[sender]
        if state.taken_late:  # from an ended stream, which has already counted it
            state.taken_late -= 1
        else:
            self._shm_slots[self._edges_in[sender] + _HANDLED] += 1

    def has_pending(self) -> bool:
        """Return whether shared memory shows a sent message that has not been received yet.

        This is only a hint, but it costs a twentieth as much as querying the socket.
        """
        slots = self._shm_slots
        for edge, state in self._senders:  # noqa: SIM110  # a generator costs three times as much
            if slots[edge] > state.expected:
                return True
        return False

    def reopen(self, sender: str) -> None:
        """Ask another actor to restart its message stream from what this actor has received."""
        self._open_incoming(sender)

    def close(self) -> None:
        """Close every socket without waiting."""
        for out in self._outgoing.values():
            if out.socket is not None:
                out.socket.close(linger=0)
        self.socket.close(linger=0)

    def _open_incoming(self, peer: str) -> None:
        state = self._incoming[peer]
        slots, edge = self._shm_slots, self._edges_in[peer]
        handled = slots[edge + Edge.HANDLED]
        if state.stream:
            state.taken_late += state.expected - handled
            handled = state.expected
        self._epoch += 1
        state.stream = (self._incarnation << 32) + self._epoch
        state.expected = 0
        state.answered = False
        state.pause = HELLO_SECONDS_MIN
        state.hellos_sent = 0
        self._waiting = True
        slots[edge + Edge.HANDLED_ENDED] += handled
        slots[edge + Edge.HANDLED_STREAM] = state.stream
        slots[edge + Edge.HANDLED] = 0
        self._send_hello(peer, state, self._clock())

    def _send_hello(self, peer: str, state: _Incoming, now: float) -> None:
        state.next_hello = now + state.pause
        state.pause = min(HELLO_SECONDS_MAX, 2 * state.pause)
        state.hellos_sent += 1
        incarnation = self._shm.get(peer, Cell.INCARNATION)
        if not incarnation:
            state.pause = HELLO_SECONDS_MIN
            return
        out = self._outgoing[peer]
        if out.socket is None or out.incarnation != incarnation:
            self._connect(peer, incarnation)
        hello = Hello(self._name, self._incarnation, state.stream, self._have(peer))
        header = _HEADER.pack(self._position, self._incarnation, _DATAGRAM, 0, 0, 0)
        assert out.socket is not None
        try:
            out.socket.send(header + self._codec.encode(hello), zmq.NOBLOCK)
        except zmq.Again:
            self._shm_slots[self._edges_out[peer] + Edge.DROPPED] += 1

    def _connect(self, peer: str, incarnation: int) -> None:
        out = self._outgoing[peer]
        if out.socket is not None:
            out.socket.close(linger=0)
        out.socket = self._context.socket(zmq.PUSH)
        out.socket.setsockopt(zmq.LINGER, 0)
        out.socket.setsockopt(zmq.SNDHWM, SEND_HWM)
        out.socket.setsockopt(zmq.RECONNECT_IVL, 1)
        out.socket.setsockopt(zmq.RECONNECT_IVL_MAX, 10)
        out.socket.connect(mailbox_address(self._run_dir, peer, incarnation))
        out.incarnation = incarnation
        out.stream = 0

    def _on_hello(self, hello: Hello) -> None:
        peer = hello.sender
        out = self._outgoing[peer]
        if out.stream == hello.stream and out.incarnation == hello.incarnation:
            return  # a repeated Hello that crossed this actor's Welcome
        if hello.incarnation < out.incarnation:
            return  # from a dead incarnation
        if out.socket is None or out.incarnation != hello.incarnation:
            self._connect(peer, hello.incarnation)
        slots, edge = self._shm_slots, self._edges_out[peer]
        # If this process has sent nothing yet, the previous stream was an earlier incarnation's.
        sent = out.sequence - out.dropped if out.sequence else slots[edge + Edge.SENT]
        out.stream = hello.stream
        out.sequence = out.dropped = 0
        slots[edge + Edge.SENT_ENDED] += sent
        slots[edge + Edge.SENT] = 0
        slots[edge + Edge.SENT_STREAM] = hello.stream
        info = self._welcome(peer, hello.have)
        self.send(peer, Welcome(self._name, self._incarnation, info), 0)
        state = self._incoming[peer]
        if state.answered and state.incarnation != hello.incarnation:
            self._open_incoming(peer)
