"""Server-side TLS for client connections: the layer between the socket and HTTP or gRPC.

To serve TLS on a socket, pass `partial(TlsProtocol, handshakes)` to `ClientServer.listen`.
Plaintext-only ports do not go through this module.

Rules:

1. Each event-loop iteration spends about HANDSHAKE_SECONDS at most on handshakes, but always
   advances at least one pending handshake. A burst of new clients therefore does not stall the
   established connections.
2. A client that does not complete its handshake within `handshake_timeout` is disconnected. During
   the handshake, reading pauses once HANDSHAKE_BYTES_MAX of the client's input are unprocessed.
3. No application data is passed on before the client's certificate has been accepted. The
   connection is closed once the CRL lists that certificate.
4. Bytes pass through each `ssl.MemoryBIO` in small slices. That buffer never shrinks, so one large
   read or write would keep its memory allocated for the life of the connection.
"""

import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

from trouped.net.http.http2 import NEVER
from trouped.net.refusals import HANDSHAKE_FAILED
from trouped.net.server import (
    CLOSE_TIMEOUT,
    RECEIVE_BYTES,
    SOCKET_BYTES,
    TLS_HANDSHAKE,
    ClientProtocol,
    ClientServer,
    peer_name,
)
from trouped.net.tls.certificates import CRL_POLL_SECONDS, Certificates, serials_of
from trouped.net.tls.handshake_errors import NO_HANDSHAKE, reason_of

if TYPE_CHECKING:
    import asyncio

HANDSHAKE_SECONDS: Final = 0.001
HANDSHAKE_BYTES_MAX: Final = 16 * 1024
TLS_BYTES: Final = 12 * 1024
"""TLS takes about 30 KiB, but a member with thousands of clients has the rest to spare."""
PIECE_BYTES: Final = 64 * 1024
"""The most bytes to encrypt at a time."""
_RECORD_BYTES: Final = 16 * 1024
"""The most plaintext in a TLS record, and the most bytes to decrypt at a time."""


class Handshakes:
    """The queue of a process's pending TLS handshakes, and the certificates that they use."""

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
        self._is_scheduled = False
        self.revocable: dict[TlsProtocol, set[int]] = {}
        """With a CRL, the established connections and the serial numbers of their chains."""
        self._is_polling = False

    def poll_crl_later(self, loop: asyncio.AbstractEventLoop) -> None:
        """Keep closing the connections of revoked certificates, for as long as there are any."""
        if self.revocable and not self._is_polling:
            self._is_polling = True
            loop.call_later(CRL_POLL_SECONDS, self._poll_crl, loop)

    def _poll_crl(self, loop: asyncio.AbstractEventLoop) -> None:
        self._is_polling = False
        self.poll_crl_later(loop)
        if self.certificates.poll_crl():
            for protocol, serials in list(self.revocable.items()):
                if why := self.certificates.revocation(serials):
                    protocol.expel(why)

    def queue(self, protocol: TlsProtocol) -> None:
        """Queue the next step of a client's handshake."""
        self._waiting.append(protocol)
        self._schedule_batch()

    def _schedule_batch(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            self._call_soon(self._run_batch)

    def _run_batch(self) -> None:
        self._is_scheduled = False
        until = self._clock() + HANDSHAKE_SECONDS
        try:
            while self._waiting:
                protocol = self._waiting.popleft()
                try:
                    protocol.advance_handshake()
                except Exception as error:  # noqa: BLE001
                    protocol.fail(error)
                if self._clock() >= until:
                    break
        finally:
            self._schedule_batch()


class TlsTransport:
    """An asyncio transport that encrypts writes, and delegates the rest to the plain transport."""

    __slots__ = ("_outgoing", "_plain", "_tls")

    def __init__(
        self, plain: asyncio.Transport, tls: ssl.SSLObject, outgoing: ssl.MemoryBIO
    ) -> None:
        self._plain = plain
        self._tls = tls
        self._outgoing = outgoing

    def write(self, data: bytes) -> None:
        """Encrypt and send bytes. As with any transport, writes after closing are dropped."""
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
        """Send close_notify and close the socket; buffered data is still sent."""
        if not self._plain.is_closing():
            self._notify_close()
            self._plain.close()

    def write_eof(self) -> None:
        """Send close_notify and half-close the socket; buffered data is still sent."""
        self._notify_close()
        self._plain.write_eof()

    def _notify_close(self) -> None:
        with suppress(ssl.SSLError):  # it would wait for the client's close_notify
            self._tls.unwrap()
        self.push()

    def push(self) -> None:
        """Send any records that TLS itself has produced, such as alerts and key updates."""
        if self._outgoing.pending:
            self._plain.write(self._outgoing.read())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plain, name)


class TlsProtocol(ClientProtocol):
    """The asyncio protocol of one client on a TLS port."""

    __slots__ = (
        "_handshake_reads_paused",
        "_handshakes",
        "_incoming",
        "_outgoing",
        "_plaintext",
        "_queued",
        "_secured",
        "_tls",
        "certificate_name",
        "is_handshaking",
    )

    is_secure = True
    own_bytes = SOCKET_BYTES + TLS_BYTES

    def __init__(
        self, handshakes: Handshakes, server: ClientServer, *, plaintext: bool = False
    ) -> None:
        """With `plaintext`, clients that do not start with a TLS handshake are served too."""
        super().__init__(server)
        self.read_bytes = _RECORD_BYTES  # grows only after the handshake (read_turns.py)
        self.certificate_name = ""
        self.is_handshaking = True
        self._handshakes = handshakes
        self._plaintext = plaintext
        self._incoming: ssl.MemoryBIO | None = None
        self._tls: ssl.SSLObject | None = None
        self._secured: TlsTransport | None = None
        self._queued = False
        self._handshake_reads_paused = (
            False  # reading is paused: too much input before the handshake ended
        )

    def received(self, nbytes: int) -> None:
        """Decrypt the received bytes, or buffer them for the handshake if it is not complete."""
        buffer = self._server.buffer
        if self._incoming is None:
            if buffer[0] != TLS_HANDSHAKE[0]:
                self._without_tls(nbytes)
                return
            self._incoming = ssl.MemoryBIO()
        if self._secured is not None:
            self._decrypt(buffer[:nbytes])
            return
        self._incoming.write(buffer[:nbytes])
        if not self._queued:
            self._queued = True
            self._handshakes.queue(self)
        if self._incoming.pending > HANDSHAKE_BYTES_MAX and self.transport is not None:
            self._handshake_reads_paused = True
            self.transport.pause_reading()

    def _without_tls(self, nbytes: int) -> None:
        """Hand a plaintext client and its first bytes to a plain ClientProtocol, or reject it."""
        if not self._plaintext:
            self._refuse(NO_HANDSHAKE)
            return
        transport, self.transport = self.transport, None
        assert transport is not None
        self.unregister()
        plain = ClientProtocol(self._server)
        transport.set_protocol(plain)
        plain.connection_made(transport)
        plain.buffer_updated(nbytes)

    def advance_handshake(self) -> None:
        """Advance the TLS handshake as far as the received bytes allow."""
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
            self._resume_handshake_reads(plain)
            return
        except (ssl.SSLError, OSError) as error:
            self._send(plain)  # the TLS alert with the reason
            self._refuse(reason_of(error))
            return
        self._send(plain)
        certificates = self._handshakes.certificates
        try:
            refusal = certificates.refusal(tls)
            self.certificate_name = certificates.name_of(tls)
            if certificates.has_crl and not refusal:
                self._handshakes.revocable[self] = serials_of(tls)
                self._handshakes.poll_crl_later(self._server.loop)
        except (ssl.SSLError, ValueError) as error:
            refusal = f"tls: failed to parse certificate from client: {error}"
        if refusal:
            self._refuse(refusal)
            return
        self._secured, self.is_handshaking = TlsTransport(plain, tls, self._outgoing), False
        self.transport = cast("asyncio.Transport", self._secured)
        self._resume_handshake_reads(plain)
        if incoming.pending:
            self._decrypt(memoryview(b""))

    def _send(self, plain: asyncio.Transport) -> None:
        if self._outgoing.pending:
            plain.write(self._outgoing.read())

    def _resume_handshake_reads(self, plain: asyncio.Transport) -> None:
        if self._handshake_reads_paused:
            self._handshake_reads_paused = False
            plain.resume_reading()

    def _refuse(self, why: str) -> None:
        """Reject the client: count it, report the reason, and close the connection."""
        assert self.transport is not None
        server = self._server
        server.rejected += 1
        server.note_failure(why)
        self.report(HANDSHAKE_FAILED)
        server.on_rejected(peer_name(self.transport.get_extra_info("peername")), why)
        self.transport.close()
        self.wake_at = server.clock() + CLOSE_TIMEOUT  # in case it never reads the alert
        server.schedule(self)

    def expel(self, why: str) -> None:
        """Close an established connection at once, and report the reason."""
        assert self.transport is not None
        self._server.on_rejected(peer_name(self.transport.get_extra_info("peername")), why)
        self.abort()

    def _decrypt(self, data: memoryview) -> None:
        """Decrypt the pending input and `data` into the server's shared buffer, and pass it on."""
        tls, incoming, buffer = self._tls, self._incoming, self._server.buffer
        assert tls is not None
        assert incoming is not None
        if len(data) > _RECORD_BYTES:
            data = memoryview(bytes(data))  # the plaintext would overwrite the later slices
        filled, ended = 0, False
        while data or incoming.pending or tls.pending():
            if data and not incoming.pending:
                incoming.write(data[:_RECORD_BYTES])
                data = data[_RECORD_BYTES:]
            try:
                count = tls.read(RECEIVE_BYTES, buffer[filled:])
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError:
                if self.transport is not None and not self.transport.is_closing():
                    self.abort()
                return
            if not count:
                ended = True
                break
            filled += cast(int, count)
            if filled > RECEIVE_BYTES - _RECORD_BYTES:
                super().received(filled)
                filled = 0
        if filled:
            super().received(filled)
        if self._secured is not None:
            self._secured.push()
        if ended and self.transport is not None and not self.eof_received():
            self.transport.close()

    def wake(self, now: float) -> None:
        """Disconnect a client whose handshake has timed out, or else run the usual timers."""
        in_handshake = self._secured is None and self._incoming is not None
        if in_handshake and now >= self.wake_at and self.transport is not None:
            if not self.transport.is_closing():
                self._refuse("tls: the handshake did not complete in time")
            self.wake_at = NEVER
            self.abort()
        else:
            super().wake(now)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the open requests and release the TLS state."""
        self._handshakes.revocable.pop(self, None)
        super().connection_lost(exc)
        self._tls = self._secured = None
