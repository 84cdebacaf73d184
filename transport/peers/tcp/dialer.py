"""Makes the connections of a raft node (direct.py): dials, and takes what the transport hands over.

A place may not answer, and TLS takes milliseconds of CPU: each has a thread of its own, so that no
heartbeat waits. What has become of a try is told through `descriptor`, on the thread that waits for
it.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from trouped.base.records import frozen
from trouped.transport.peers.frame import GREETING
from trouped.transport.peers.lanes import CHANNELS
from trouped.transport.peers.reject_log import GUEST_REFUSED, PEER_REFUSED, RefusalLog, remote_of
from trouped.transport.peers.tcp.connection import (
    Inbound,
    Outbound,
    Place,
    RefusedError,
    inbox_path,
)
from trouped.transport.peers.timing import Timing

if TYPE_CHECKING:
    from trouped.transport.peers.security import Security

GUESTS_MAX: Final = 64


@frozen
class Dialled:
    """What has become of a try to dial: `outbound` is None if it has failed."""

    place: Place
    lane: int
    outbound: Outbound | None


class Handshakes:
    """See the module docstring. One thread uses it."""

    def __init__(
        self,
        identity: tuple[int, int],
        run_dir: Path,
        timing: Timing,
        security: Callable[[], Security],
    ) -> None:
        """`identity` is (cluster id, own id); threads ask `security()`, where TLS is spoken."""
        self._inbox = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._inbox.setblocking(False)
        path = inbox_path(run_dir)
        path.unlink(missing_ok=True)
        self._inbox.bind(str(path))
        self.inbox = self._inbox.fileno()
        """Readable when `handed` has something."""
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when `made` has something."""
        self.refusals = RefusalLog()
        """Whom TLS has refused, and who has refused this member."""
        self._own = identity
        self._timing = timing
        self._security = security
        self._made: SimpleQueue[Dialled | Inbound | None] = SimpleQueue()
        self._guests = 0
        self._failure: BaseException | None = None

    def made(self) -> list[Dialled | Inbound]:
        """Return what has been made since, of both directions; raises what no thread expected."""
        with suppress(BlockingIOError):
            os.eventfd_read(self.descriptor)
        if self._failure is not None:
            raise self._failure
        found: list[Dialled | Inbound] = []
        with suppress(Empty):
            while True:
                made = self._made.get_nowait()
                if not isinstance(made, Dialled):
                    self._guests -= 1
                if made is not None:
                    found.append(made)
        return found

    def dial(self, place: Place, lane: int) -> None:
        """Begin to dial a member."""
        self._start(lambda: self._tell(Dialled(place, lane, self._reach(place, lane))))

    def handed(self, *, takes: bool) -> list[Inbound]:
        """Return who has dialled this member in plaintext; who speaks TLS comes out of `made`.

        Unless it `takes` them all are hung up on.
        """
        found: list[Inbound] = []
        for _ in range(GUESTS_MAX):  # a crowd does not keep the actor from its other work
            try:
                said, descriptors, _, _ = socket.recv_fds(
                    self._inbox, 1, 1, socket.MSG_CMSG_CLOEXEC
                )
            except BlockingIOError:
                break
            for descriptor in descriptors:
                guest = socket.socket(fileno=descriptor)
                if not (_has_greeted(guest) and takes):
                    guest.close()
                elif said == b"\1":
                    self._receive(guest)
                else:
                    found.append(Inbound(guest))
        return found

    def _receive(self, guest: socket.socket) -> None:
        """Begin TLS with somebody who has dialled this member and greeted."""
        if self._guests >= GUESTS_MAX:
            guest.close()
            return
        self._guests += 1
        self._start(lambda: self._tell(self._let_in(guest)))

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except BaseException as error:  # noqa: BLE001 - raised again by `made`
                self._failure = error
                os.eventfd_write(self.descriptor, 1)

        threading.Thread(target=run, name="handshake", daemon=True).start()

    def _tell(self, made: Dialled | Inbound | None) -> None:
        self._made.put(made)
        os.eventfd_write(self.descriptor, 1)

    def _reach(self, place: Place, lane: int) -> Outbound | None:
        unit_ms = self._timing.unit_ms
        user_timeout_ms = 5 * unit_ms * CHANNELS[lane].patience
        try:
            far = socket.socket(socket.AF_INET6 if ":" in place.address else socket.AF_INET)
        except OSError:  # no descriptor or no memory is left; the transport goes on
            return None
        try:
            far.settimeout(self._timing.silence_seconds)
            far.connect((place.address, place.port))
            far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            far.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, user_timeout_ms)
            far.settimeout(self._timing.dial_seconds)
            far.sendall(GREETING)
            if place.is_secure:
                far = self._shake_hands(far, place.host)
            session = int.from_bytes(os.urandom(8), "little")
            route = (*self._own, place.member, session)
            outbound = Outbound(far, lane, route, patience=self._timing.election_seconds)
            outbound.begin()
        except (OSError, RefusedError) as error:
            far.close()
            if place.is_secure:
                self._note(PEER_REFUSED, error, place.address, place.port)
            return None
        return outbound

    def _let_in(self, guest: socket.socket) -> Inbound | None:
        remote = remote_of(guest)
        try:
            guest.settimeout(self._timing.handshake_seconds)
            guest = self._shake_hands(guest, "")
            guest.setblocking(False)
        except (OSError, RefusedError) as error:
            guest.close()
            self._note(GUEST_REFUSED, error, *remote)
            return None
        return Inbound(guest)

    def _note(self, msg: str, error: OSError | RefusedError, address: str, port: int) -> None:
        """Have the log say what TLS has against a connection; one that just ended is no news."""
        why = str(error) if isinstance(error, RefusedError) else self._security().reason(error)
        if why:
            self.refusals.note(msg, why, address, port)

    def _shake_hands(self, connection: socket.socket, host: str) -> socket.socket:
        """Return the connection as TLS has it. Raises OSError and RefusedError."""
        security = self._security()
        tls = security.wrap(connection, host)
        try:
            tls.do_handshake()
            if refusal := security.refusal(tls, host):
                raise RefusedError(refusal)
        except (OSError, RefusedError):
            tls.close()  # it has taken the descriptor
            raise
        return tls


def _has_greeted(guest: socket.socket) -> bool:
    """Read what the transport has only looked at."""
    guest.setblocking(False)
    try:
        return guest.recv(len(GREETING)) == GREETING
    except OSError:
        return False
