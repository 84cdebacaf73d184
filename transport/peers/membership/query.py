"""Queries a cluster for its member list, from a process that is not a member yet.

etcd fetches the list over HTTP from a peer URL. trouped's peer connections are one-way, so a reply
cannot come back on the request's connection. Instead, the requester listens on its own peer URLs
and names them in the request. Each member then dials the requester to reply (one_shot.py).

The reply with the highest applied index wins, because a lagging member may not know yet which
members were added, removed or started.

A queried process may itself be querying, as all members of a new cluster do at startup. Such a
process replies with an empty list.
"""

import os
import socket
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

from trouped.base.records import frozen
from trouped.environment import Thread, env
from trouped.transport.local.log import Logger
from trouped.transport.local.zmq_context import new_context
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
from trouped.transport.peers.membership.announce import (
    MemberAnnouncement,
    MemberListRequest,
)
from trouped.transport.peers.membership.one_shot import (
    SETUP_ROUND_TRIPS,
    OneShotMessage,
    OneShotSender,
)
from trouped.transport.peers.poll_loop import PollLoop
from trouped.transport.peers.zeromq.connection import Connection, Poll, Target
from trouped.transport.peers.zeromq.listener import Listener, PeerSettings, open_tunnel

POLL_SECONDS: Final = 0.02
RESEND_SECONDS: Final = 1.0
REQUESTS_MAX: Final = 64
NO_MEMBERS: Final = MemberAnnouncement(0, ())


@frozen
class QueryTimeouts:
    """The timeouts of a member list query, in seconds since its start.

    `connection` limits the wait for a connection and `answer` the wait for a reply, which a long
    link extends. A host that does not respond at all is abandoned after `dial`.
    """

    connection: float
    answer: float
    dial: float


@frozen
class MemberListReply:
    """A member list received from a cluster, and that cluster's id."""

    announcement: MemberAnnouncement
    cluster_id: int


@frozen
class Outcome:
    """The result of a member list query: the best reply, or None and the error for each URL."""

    heard: MemberListReply | None
    errors_by_url: Mapping[str, str]


def ask(
    settings: PeerSettings,
    others: Mapping[str, Sequence[str]],
    own_urls: Sequence[str],
    timeouts: QueryTimeouts,
    log: Logger,
) -> Outcome:
    """Query all `others` (name -> peer URLs) concurrently, and block until there is a result.

    `own_urls` are where the others can reach this process. The listening sockets in `settings` stay
    open afterwards. Raises PeerUrlError or PeerBindError.
    """
    loop = PollLoop()
    settings = replace(settings, descriptors=tuple(map(os.dup, settings.descriptors)))
    with closing(MemberQuery(settings, others, own_urls, timeouts, loop, log)) as query:
        while not query.advance(env.monotonic()):
            loop.run_once(POLL_SECONDS)
        # After a success, any rejections came only from members that tried the wrong CURVE key
        # first.
        if query.outcome().heard is None:
            query.log_rejections()
        return query.outcome()


class MemberQuery:
    """One member list query in progress. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(
        self,
        settings: PeerSettings,
        others: Mapping[str, Sequence[str]],
        own_urls: Sequence[str],
        timeouts: QueryTimeouts,
        poll: Poll,
        log: Logger,
    ) -> None:
        """Start listening for replies. Raises PeerUrlError or PeerBindError."""
        self._settings = settings
        self._others = others
        self._own_urls = own_urls
        self._timeouts = timeouts
        self._poll = poll
        self._began = env.monotonic()
        self._requests: dict[int, _Request] = {}
        self._wanted = [
            (name, url, *location)
            for name, urls in others.items()
            for url in urls
            for location in split_urls([url])
        ]
        self._addresses: dict[str, tuple[str, ...] | None] = {
            host: (host,) if is_numeric(host) else None for _, _, host, _ in self._wanted
        }
        self._answers: list[MemberListReply] = []
        self._first_answer = 0.0
        self._context = new_context()
        timing, keys = settings.timing, settings.keys
        self._log = log
        self._tunnel = open_tunnel(settings)
        self._one_shots = OneShotSender(self._context, poll, timing, keys, self._tunnel)
        self._threads: list[Thread] = []
        self._listener = Listener(self._context, settings, poll, log, self._on_frame, self._tunnel)
        try:
            self._listener.open()
        except OSError, ValueError:
            self.close()
            raise
        self._threads += [
            env.start_thread(host, self._look_up, host)
            for host, addresses in self._addresses.items()
            if addresses is None
        ]

    def close(self) -> None:
        """Stop querying and listening. Members that are connected will reconnect.

        The query runs in the supervisor process, which later forks, and forking is unsafe while
        other threads run. This method therefore joins all threads of the query, except any that are
        stuck in a DNS lookup.
        """
        for request in self._requests.values():
            request.connection.close()
        self._one_shots.close()
        self._listener.close()
        if self._tunnel is not None:
            self._tunnel.close()
        for thread in self._threads:
            if self._addresses[thread.name] is not None:
                thread.join()
        self._context.term()

    def advance(self, now: float) -> bool:
        """Advance the query; return True when there is nothing more to wait for."""
        self._one_shots.tick(now)
        if self._tunnel is not None:
            self._tunnel.tick(self._log)
        unknown = self._ask_known(now) and now < self._began + self._timeouts.connection
        for request in self._requests.values():
            request.advance(now, self._timeouts)
        election = self._settings.timing.election_seconds
        estimates = (request.connection.estimate for request in self._requests.values())
        round_trip = max((estimate.round_trip_seconds for estimate in estimates), default=0.0)
        setup_seconds = 2 * SETUP_ROUND_TRIPS * round_trip  # the reply has its own connection
        return (
            now >= self._began + self._timeouts.answer + setup_seconds
            or not (unknown or any(request.is_open for request in self._requests.values()))
            or (self._first_answer > 0 and now >= self._first_answer + election)
        )

    def log_rejections(self) -> None:
        """Log the replies that were rejected, if any."""
        self._listener.tick(env.monotonic())

    def outcome(self) -> Outcome:
        """Return the best result so far."""
        heard = max(self._answers, key=lambda one: one.announcement.index, default=None)
        errors_by_url = {url: "no such host" for urls in self._others.values() for url in urls}
        errors_by_url |= {url: "DNS lookup timed out" for _, url, _, _ in self._wanted}
        for request in self._requests.values():
            errors_by_url[request.url] = request.error or "no answer"
        return Outcome(heard, {} if heard else errors_by_url)

    # ---- sending requests ----

    def _look_up(self, host: str) -> None:
        self._addresses[host] = look_up(host)

    def _ask_known(self, now: float) -> bool:
        """Send a request to each newly resolved address; return whether a lookup is pending."""
        for name, url, host, port in self._wanted[:]:
            addresses = self._addresses[host]
            if addresses is None:
                continue
            self._wanted.remove((name, url, host, port))
            for address in addresses:
                for key in self._keys_of(name):
                    if len(self._requests) < REQUESTS_MAX:
                        location = endpoint(address, port)
                        self._ask(url, Target(host, port, location, key, is_secure(url)), now)
        return bool(self._wanted)

    def _keys_of(self, name: str) -> list[bytes]:
        """Return the CURVE public keys with which to try connecting to a member.

        That is the key stored under the member's name, or all allowed keys if there is no such key.
        """
        keys = self._settings.keys
        return [b""] if keys is None else keys.of(name, ()) or list(keys.members.values())

    def _ask(self, url: str, target: Target, now: float) -> None:
        session = env.random().getrandbits(64)
        reply_urls = dict.fromkeys((*self._own_urls, *self._observed_urls(target)))
        timing = self._settings.timing
        request = _Request(
            url, MemberListRequest(tuple(reply_urls)).encode(), now, timing.silence_seconds
        )
        request.connection = Connection(
            self._context,
            self._poll,
            request,
            channel=CHANNELS[0],
            timing=timing,
            keys=self._settings.keys,
            tunnel=self._tunnel,
            route=(0, 0, 0, session),
        )
        self._requests[session] = request
        request.connection.dial(target)

    def _observed_urls(self, target: Target) -> Iterable[str]:
        """Yield this process's listening URLs, using the local IP address that faces `target`.

        A request names these URLs in addition to the advertised peer URLs, which may be wrong.
        """
        tls = self._settings.tls
        listening = [(descriptor, "http") for descriptor in self._settings.descriptors]
        listening += [(descriptor, "https") for descriptor in tls.descriptors] if tls else []
        for descriptor, scheme in listening:
            with socket.socket(fileno=os.dup(descriptor)) as listener:
                location = listener.getsockname()
            if isinstance(location, tuple) and target.port:
                host = local_address(target.endpoint)
                shown = f"[{host}]" if ":" in host else host
                yield f"{scheme}://{shown}:{location[1]}"

    # ---- receiving replies ----

    def _on_frame(self, frame: bytes, key: str) -> None:
        header = decode_header(frame)
        payloads = decode_payloads(frame, header.payload_count) if header else None
        if header is None or not payloads:
            self._listener.reject(Reason.MALFORMED, f"{len(frame)} bytes")
            return
        try:
            if header.lane == ASK:
                urls = MemberListRequest.decode(payloads[0]).reply_urls(self._settings.urls)
                message = OneShotMessage((0, 0, 0, header.session), INTRODUCE, NO_MEMBERS.encode)
                self._one_shots.begin(header.session, urls, key.encode(), message)
            elif header.lane == INTRODUCE:
                self._on_announcement(
                    header, MemberAnnouncement.decode(payloads[0]), env.monotonic()
                )
        except ValueError:
            self._listener.reject(Reason.MALFORMED, f"member {header.sender:x}")

    def _on_announcement(
        self, header: Header, announcement: MemberAnnouncement, now: float
    ) -> None:
        heard = MemberListReply(announcement, header.cluster_id)
        request = self._requests.get(header.session)
        if request is not None and not header.receiver:
            request.is_open = False
            if announcement.members:
                self._answers.append(heard)
                self._first_answer = self._first_answer or now


class _Request:
    """A request for the member list, sent to one address. `error` says why it has failed."""

    __slots__ = (
        "_began",
        "_body",
        "_send_at",
        "_timeout",
        "_tried",
        "connection",
        "error",
        "is_open",
        "url",
    )

    connection: Connection

    def __init__(self, url: str, body: bytes, now: float, timeout: float) -> None:
        """Set up the request.

        A connection attempt that fails after `timeout` seconds or more counts as timed out, rather
        than as refused.
        """
        self.url = url
        self.is_open = True
        self.error = ""
        self._body = body
        self._timeout = timeout
        self._began = self._tried = now
        self._send_at = 0.0

    def advance(self, now: float, timeouts: QueryTimeouts) -> None:
        """Resend the request while connected; give up if connecting has taken too long.

        The request is repeated because the member may have been too busy to reply.
        """
        self.connection.examine(now)
        if self.connection.up:
            self._send(now)
        elif now >= self._began + timeouts.connection:
            self._give_up("connection timed out")
        elif self._tried >= self._began + timeouts.dial:
            self._give_up("i/o timeout")

    def _send(self, now: float) -> None:
        if self.is_open and now >= self._send_at:
            self._send_at = now + RESEND_SECONDS
            self.connection.put(now, ASK, self._body)
            self.connection.flush(now)

    def connection_up(self, connection: Connection) -> None:
        """Send the request."""
        self._send(env.monotonic())

    def connection_down(self, connection: Connection) -> None:
        """Give up, because the other side has closed the connection."""
        self._give_up("connection closed")

    def connection_failed(self, connection: Connection) -> None:
        """Give up if the connection was refused; keep trying if the attempt timed out.

        An attempt counts as refused if it failed before its timeout.
        """
        now = env.monotonic()
        if now < self._tried + self._timeout:
            self._give_up("connection refused")
        self._tried = now

    def _give_up(self, error: str) -> None:
        if self.is_open:
            self.is_open = False
            self.error = self.connection.last_error or error
