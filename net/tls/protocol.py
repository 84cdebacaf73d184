"""TLS between the sockets and the connections of a server: a client's bytes are decrypted here.

A ClientServer speaks it where it listens with `partial(TlsProtocol, handshakes)`; plaintext clients
never come by here.

Rules:
1. Handshakes are made a few in a turn of the loop, for HANDSHAKE_SECONDS or one: a crowd that
   connects at once waits for each other, not those who are connected for them.
2. Who does not end his handshake is cut off with `handshake_timeout`, and until then may have sent
   HANDSHAKE_BYTES_MAX that were not looked at.
3. Nothing is handed on before the client's certificate was accepted.
"""

from __future__ import annotations

import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

from trouped.net.server import (
    CLOSE_TIMEOUT,
    RECEIVE_BYTES,
    TLS_HANDSHAKE,
    ClientProtocol,
    ClientServer,
    peer_name,
)
from trouped.net.tls.handshake_errors import NO_HANDSHAKE, reason_of

if TYPE_CHECKING:
    import asyncio

    from trouped.net.tls.certificates import Certificates

HANDSHAKE_SECONDS: Final = 0.001
HANDSHAKE_BYTES_MAX: Final = 128 * 1024
PIECE_BYTES: Final = 64 * 1024
"""Encrypted at a time: a BIO keeps the room that it once took."""
_RECORD_BYTES: Final = 16 * 1024


class Handshakes:
    """The certificates of a process, and who waits for his turn with them."""

    def __init__(
        self,
        certificates: Certificates,
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.certificates = certificates
        self._call_soon = call_soon
        self._clock = clock
        self._waiting: deque[TlsProtocol] = deque()
        self._called = False

    def queue(self, protocol: TlsProtocol) -> None:
        """Have a handshake gone on with when it is its turn."""
        self._waiting.append(protocol)
        self._call()

    def _call(self) -> None:
        if self._waiting and not self._called:
            self._called = True
            self._call_soon(self._turn)

    def _turn(self) -> None:
        self._called = False
        until = self._clock() + HANDSHAKE_SECONDS
        try:
            while self._waiting:
                protocol = self._waiting.popleft()
                try:
                    protocol.shake_hands()
                except Exception as error:  # noqa: BLE001
                    protocol.fail(error)
                if self._clock() >= until:
                    break
        finally:
            self._call()


class TlsTransport:
    """A transport that encrypts; what it does not do itself the one below does."""

    __slots__ = ("_outgoing", "_plain", "_tls")

    def __init__(
        self, plain: asyncio.Transport, tls: ssl.SSLObject, outgoing: ssl.MemoryBIO
    ) -> None:
        self._plain = plain
        self._tls = tls
        self._outgoing = outgoing

    def write(self, data: bytes) -> None:
        """Send bytes to the client; what comes after a goodbye is dropped, as by any transport."""
        tls, plain = self._tls, self._plain
        try:
            if len(data) <= PIECE_BYTES:
                tls.write(data)
                plain.write(self._outgoing.read())
                return
            view = memoryview(data)
            while view:
                written = tls.write(view[:PIECE_BYTES])
                plain.write(self._outgoing.read())
                view = view[written:]
        except ssl.SSLError:
            if not plain.is_closing():
                plain.abort()

    def close(self) -> None:
        """Say goodbye; what was written still leaves."""
        if not self._plain.is_closing():
            self._notify_close()
            self._plain.close()

    def write_eof(self) -> None:
        """Close the sending direction; what was written still leaves."""
        self._notify_close()
        self._plain.write_eof()

    def _notify_close(self) -> None:
        with suppress(ssl.SSLError):  # it would wait for the client's goodbye
            self._tls.unwrap()
        self.push()

    def push(self) -> None:
        """Send what TLS itself has to say."""
        if self._outgoing.pending:
            self._plain.write(self._outgoing.read())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plain, name)


class TlsProtocol(ClientProtocol):
    """One client of a port that speaks TLS."""

    __slots__ = (
        "_handshakes",
        "_held_up",
        "_incoming",
        "_outgoing",
        "_plaintext",
        "_queued",
        "_secured",
        "_tls",
        "certificate_name",
    )

    is_secure = True

    def __init__(
        self, handshakes: Handshakes, server: ClientServer, *, plaintext: bool = False
    ) -> None:
        """With `plaintext` those are served too who don't begin with a handshake."""
        super().__init__(server)
        self.certificate_name = ""
        self._handshakes = handshakes
        self._plaintext = plaintext
        self._incoming: ssl.MemoryBIO | None = None
        self._tls: ssl.SSLObject | None = None
        self._secured: TlsTransport | None = None
        self._queued = False
        self._held_up = False  # not read from, for it sends more than it may before it is let in

    def received(self, nbytes: int) -> None:
        """Decrypt what has arrived, or take it for the handshake."""
        buffer = self._server.buffer
        if self._incoming is None:
            if buffer[0] != TLS_HANDSHAKE[0]:
                self._without_tls(nbytes)
                return
            self._incoming = ssl.MemoryBIO()
        self._incoming.write(buffer[:nbytes])
        if self._secured is not None:
            self._decrypt()
            return
        if not self._queued:
            self._queued = True
            self._handshakes.queue(self)
        if self._incoming.pending > HANDSHAKE_BYTES_MAX and self.transport is not None:
            self._held_up = True
            self.transport.pause_reading()

    def _without_tls(self, nbytes: int) -> None:
        """Leave a client of plaintext, and what it has said, to a protocol of its own."""
        if not self._plaintext:
            self._refuse(NO_HANDSHAKE)
            return
        transport, self.transport = self.transport, None
        assert transport is not None
        self._server.forget(self)
        plain = ClientProtocol(self._server)
        transport.set_protocol(plain)
        plain.connection_made(transport)
        plain.buffer_updated(nbytes)

    def shake_hands(self) -> None:
        """Go on with the handshake, as far as the client's bytes reach."""
        self._queued = False
        plain, incoming = self.transport, self._incoming
        if plain is None or incoming is None or plain.is_closing():
            return
        tls = self._tls
        if tls is None:
            context = self._handshakes.certificates.context
            if context is None:
                self._refuse("the member has no certificate that can be used")
                return
            self._outgoing = ssl.MemoryBIO()
            tls = self._tls = context.wrap_bio(incoming, self._outgoing, server_side=True)
        try:
            tls.do_handshake()
        except ssl.SSLWantReadError:
            self._send(plain)
            self._go_on_reading(plain)
            return
        except (ssl.SSLError, OSError) as error:
            self._send(plain)  # the alert that says why
            self._refuse(reason_of(error))
            return
        self._send(plain)
        certificates = self._handshakes.certificates
        try:
            refusal = certificates.refusal(tls)
            self.certificate_name = certificates.name_of(tls)
        except (ssl.SSLError, ValueError) as error:
            refusal = f"tls: failed to parse certificate from client: {error}"
        if refusal:
            self._refuse(refusal)
            return
        self._secured = TlsTransport(plain, tls, self._outgoing)
        self.transport = cast("asyncio.Transport", self._secured)
        self._go_on_reading(plain)
        if incoming.pending:
            self._decrypt()

    def _send(self, plain: asyncio.Transport) -> None:
        if self._outgoing.pending:
            plain.write(self._outgoing.read())

    def _go_on_reading(self, plain: asyncio.Transport) -> None:
        if self._held_up:
            self._held_up = False
            plain.resume_reading()

    def _refuse(self, why: str) -> None:
        """Let nobody in, and say so."""
        assert self.transport is not None
        server = self._server
        server.rejected += 1
        if server.on_rejected is not None:
            server.on_rejected(peer_name(self.transport.get_extra_info("peername")), why)
        self.transport.close()
        self.wake_at = server.clock() + CLOSE_TIMEOUT  # for one who does not read what is left
        server.schedule(self)

    def _decrypt(self) -> None:
        """Hand on what has arrived, in the buffer that all connections share."""
        tls, incoming, buffer = self._tls, self._incoming, self._server.buffer
        assert tls is not None
        assert incoming is not None
        filled, ended = 0, False
        try:
            while incoming.pending or tls.pending():
                count = tls.read(RECEIVE_BYTES, buffer[filled:])
                if not count:
                    ended = True
                    break
                filled += cast(int, count)
                if filled > RECEIVE_BYTES - _RECORD_BYTES:
                    super().received(filled)
                    filled = 0
        except ssl.SSLWantReadError:
            pass  # the rest of a record is under way
        except ssl.SSLError:
            if self.transport is not None and not self.transport.is_closing():
                self.abort()
            return
        if filled:
            super().received(filled)
        if self._secured is not None:
            self._secured.push()
        if ended and self.transport is not None and not self.eof_received():
            self.transport.close()

    def wake(self, now: float) -> None:
        """Cut off a client whose handshake takes too long."""
        shaking = self._secured is None and self._incoming is not None
        if shaking and now >= self.wake_at and self.transport is not None:
            if not self.transport.is_closing():
                self._refuse("tls: the handshake was not ended in time")
            self.abort()
        else:
            super().wake(now)

    def connection_lost(self, exc: Exception | None) -> None:
        """Let go of everything."""
        super().connection_lost(exc)
        self._tls = self._secured = None
