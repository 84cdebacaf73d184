"""Asking a cluster who its members are, by somebody who is none of them yet.

etcd gets the list over HTTP from a member's peer URL. Here links are one-way: who asks listens at
its own peer URLs, says where that is, and is dialled for the answer (one_shot.py).

Of all who answer the one that has applied most is believed: others may not have heard yet who was
added, removed or started. Members of older releases don't answer; but they introduce themselves to
whoever was added at this place, and after a while that counts instead.

Others may be asking just now, as all members of a new cluster do: they tell each other that they
know nobody.
"""

from __future__ import annotations

import os
import random
import socket
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from typing import Final

import zmq

from trouped.base.records import frozen, replaced
from trouped.transport.local.log import Logger
from trouped.transport.peers.address import (
    endpoint,
    is_numeric,
    is_secure,
    local_address,
    look_up,
    split_urls,
)
from trouped.transport.peers.frame import (
    ASK,
    INTRODUCE,
    Header,
    Reason,
    decode_header,
    decode_payloads,
)
from trouped.transport.peers.lanes import CHANNELS
from trouped.transport.peers.membership.announce import STRANGERS_MAX, MemberAnnouncement, Question
from trouped.transport.peers.membership.one_shot import OneShotSender, Word
from trouped.transport.peers.poll_loop import PollLoop
from trouped.transport.peers.zeromq.connection import Connection, Context, Poll, Target
from trouped.transport.peers.zeromq.listener import Listener, PeerSettings, open_door

TURN_SECONDS: Final = 0.02
AGAIN_SECONDS: Final = 1.0
QUESTIONS_MAX: Final = 64
NOBODY: Final = MemberAnnouncement(0, ())


@frozen
class Patience:
    """How long is waited for a connection to be taken, and for an answer; seconds in all.

    A host that does not react at all is given up after `dial`.
    """

    connection: float
    answer: float
    dial: float


@frozen
class Heard:
    """The word that is believed, and whose cluster it is of."""

    introduction: MemberAnnouncement
    cluster_id: int


@frozen
class Outcome:
    """What came of it: nothing if nobody answered, and why, by URL."""

    heard: Heard | None
    troubles: Mapping[str, str]


def ask(
    settings: PeerSettings,
    others: Mapping[str, Sequence[str]],
    own_urls: Sequence[str],
    patience: Patience,
    log: Logger,
) -> Outcome:
    """Ask all `others` (name -> peer URLs) at once and wait for what is to be believed.

    `own_urls` are where others should reach this member. Listening sockets stay open behind it.
    Raises PeerUrlError and PeerBindError.
    """
    loop = PollLoop()
    settings = replaced(settings, descriptors=tuple(map(os.dup, settings.descriptors)))
    with closing(MemberQuery(settings, others, own_urls, patience, loop, log)) as inquiry:
        while not inquiry.look(time.monotonic()):
            loop.turn(TURN_SECONDS)
        if inquiry.outcome().heard is None:  # else members have tried which key this one has
            inquiry.tell_rejected()
        return inquiry.outcome()


class MemberQuery:
    """See the module docstring. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(
        self,
        settings: PeerSettings,
        others: Mapping[str, Sequence[str]],
        own_urls: Sequence[str],
        patience: Patience,
        poll: Poll,
        log: Logger,
    ) -> None:
        """Listen. Raises PeerUrlError and PeerBindError."""
        self._settings = settings
        self._others = others
        self._own_urls = own_urls
        self._patience = patience
        self._poll = poll
        self._began = time.monotonic()
        self._questions: dict[int, _Question] = {}
        self._wanted = [
            (name, url, *place)
            for name, urls in others.items()
            for url in urls
            for place in split_urls([url])
        ]
        self._addresses: dict[str, tuple[str, ...] | None] = {
            host: (host,) if is_numeric(host) else None for _, _, host, _ in self._wanted
        }
        self._answers: list[Heard] = []
        self._introduced: dict[int, Heard] = {}
        self._first_answer = self._first_introduction = 0.0
        self._context: Context = zmq.Context()
        timing, keys = settings.timing, settings.keys
        self._log = log
        self._door = open_door(settings)
        self._visits = OneShotSender(self._context, poll, timing, keys, self._door)
        self._threads: list[threading.Thread] = []
        self._listener = Listener(self._context, settings, poll, log, self._hear, self._door)
        try:
            self._listener.open()
        except (OSError, ValueError):
            self.close()
            raise
        self._threads += [
            threading.Thread(target=self._look_up, args=(host,), name=host, daemon=True)
            for host, addresses in self._addresses.items()
            if addresses is None
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Stop asking and listening; whoever has dialled dials again.

        No thread is left behind, unless a name server does not answer: root forks after this.
        """
        for question in self._questions.values():
            question.connection.close()
        self._visits.close()
        self._listener.close()
        if self._door is not None:
            self._door.close()
        for thread in self._threads:
            if self._addresses[thread.name] is not None:
                thread.join()
        self._context.term()

    def look(self, now: float) -> bool:
        """Go on asking; return whether there is nothing more to wait for."""
        self._visits.tick(now)
        if self._door is not None:
            self._door.tick(self._log)
        unknown = self._ask_known(now) and now < self._began + self._patience.connection
        for question in self._questions.values():
            question.look(now, self._patience)
        election = self._settings.timing.election_seconds
        return (
            now >= self._began + self._patience.answer
            or not (unknown or any(question.is_open for question in self._questions.values()))
            or (self._first_answer > 0 and now >= self._first_answer + election)
            or (self._first_introduction > 0 and now >= self._first_introduction + 2 * election)
        )

    def tell_rejected(self) -> None:
        """Log whose answers were turned away, if any."""
        self._listener.tick(time.monotonic())

    def outcome(self) -> Outcome:
        """Return what is believed by now."""
        told = self._answers or list(self._introduced.values())
        heard = max(told, key=lambda one: one.introduction.index) if told else None
        troubles = {url: "no such host" for urls in self._others.values() for url in urls}
        troubles |= {url: "look-up takes too long" for _, url, _, _ in self._wanted}
        for question in self._questions.values():
            troubles[question.url] = question.trouble or "no answer"
        return Outcome(heard, {} if heard else troubles)

    # ---- asking ----

    def _look_up(self, host: str) -> None:
        self._addresses[host] = look_up(host)

    def _ask_known(self, now: float) -> bool:
        """Ask wherever the address is known by now; tell whether one is still looked up."""
        for name, url, host, port in self._wanted[:]:
            addresses = self._addresses[host]
            if addresses is None:
                continue
            self._wanted.remove((name, url, host, port))
            for address in addresses:
                for key in self._keys_of(name):
                    if len(self._questions) < QUESTIONS_MAX:
                        place = endpoint(address, port)
                        self._ask(url, Target(host, port, place, key, is_secure(url)), now)
        return bool(self._wanted)

    def _keys_of(self, name: str) -> list[bytes]:
        """Return the keys that a member may hold; any if its name here is not the one it has."""
        keys = self._settings.keys
        return [b""] if keys is None else keys.of(name, ()) or list(keys.members.values())

    def _ask(self, url: str, target: Target, now: float) -> None:
        session = random.SystemRandom().getrandbits(64)
        places = dict.fromkeys((*self._own_urls, *self._places(target)))
        timing = self._settings.timing
        question = _Question(url, Question(tuple(places)).encode(), now, timing.silence_seconds)
        question.connection = Connection(
            self._context,
            self._poll,
            question,
            channel=CHANNELS[0],
            timing=timing,
            keys=self._settings.keys,
            door=self._door,
            route=(0, 0, 0, session),
        )
        self._questions[session] = question
        question.connection.dial(target)

    def _places(self, target: Target) -> Iterable[str]:
        """Yield where this machine listens, as seen from a target: own URLs may be mistaken."""
        tls = self._settings.tls
        listening = [(descriptor, "http") for descriptor in self._settings.descriptors]
        listening += [(descriptor, "https") for descriptor in tls.descriptors] if tls else []
        for descriptor, scheme in listening:
            with socket.socket(fileno=os.dup(descriptor)) as listener:
                place = listener.getsockname()
            if isinstance(place, tuple) and target.port:
                host = local_address(target.endpoint)
                shown = f"[{host}]" if ":" in host else host
                yield f"{scheme}://{shown}:{place[1]}"

    # ---- hearing ----

    def _hear(self, frame: bytes, key: str) -> None:
        header = decode_header(frame)
        payloads = decode_payloads(frame, header.payload_count) if header else None
        if header is None or not payloads:
            self._listener.reject(Reason.MALFORMED, f"{len(frame)} bytes")
            return
        try:
            if header.lane == ASK:
                urls = Question.decode(payloads[0]).places(self._settings.urls)
                word = Word((0, 0, 0, header.session), INTRODUCE, NOBODY.encode)
                self._visits.begin(header.session, urls, key.encode(), word)
            elif header.lane == INTRODUCE:
                self._told(header, MemberAnnouncement.decode(payloads[0]), time.monotonic())
        except ValueError:
            self._listener.reject(Reason.MALFORMED, f"member {header.sender:x}")

    def _told(self, header: Header, introduction: MemberAnnouncement, now: float) -> None:
        heard = Heard(introduction, header.cluster_id)
        question = self._questions.get(header.session)
        if question is not None and not header.receiver:
            question.is_open = False
            if introduction.members:
                self._answers.append(heard)
                self._first_answer = self._first_answer or now
        elif introduction.find(header.receiver) and len(self._introduced) < STRANGERS_MAX:
            self._introduced[header.sender] = heard
            self._first_introduction = self._first_introduction or now


class _Question:
    """To one address. `trouble` says why there will be no answer."""

    __slots__ = (
        "_began",
        "_body",
        "_say_at",
        "_timeout",
        "_tried",
        "connection",
        "is_open",
        "trouble",
        "url",
    )

    connection: Connection

    def __init__(self, url: str, body: bytes, now: float, timeout: float) -> None:
        """A try to connect that takes `timeout` seconds has timed out."""
        self.url = url
        self.is_open = True
        self.trouble = ""
        self._body = body
        self._timeout = timeout
        self._began = self._tried = now
        self._say_at = 0.0

    def look(self, now: float, patience: Patience) -> None:
        """Ask again after a while: who is asked may have been too busy to answer."""
        if self.connection.up:
            self._say(now)
        elif now >= self._began + patience.connection:
            self._give_up("connection not taken")
        elif self._tried >= self._began + patience.dial:
            self._give_up("i/o timeout")

    def _say(self, now: float) -> None:
        if self.is_open and now >= self._say_at:
            self._say_at = now + AGAIN_SECONDS
            self.connection.put(now, ASK, self._body)
            self.connection.flush(now)

    def connection_up(self, connection: Connection) -> None:
        """Ask."""
        self._say(time.monotonic())

    def connection_down(self, connection: Connection) -> None:
        """Whoever it was has gone."""
        self._give_up("connection closed")

    def connection_failed(self, connection: Connection) -> None:
        """Nobody took it. A try that did not time out was refused."""
        now = time.monotonic()
        if now < self._tried + self._timeout:
            self._give_up("connection refused")
        self._tried = now

    def _give_up(self, trouble: str) -> None:
        if self.is_open:
            self.is_open = False
            self.trouble = self.connection.trouble or trouble
