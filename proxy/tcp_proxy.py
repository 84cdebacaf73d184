"""A proxy of TCP connections: each client is joined with one member, and bytes go both ways.

1. Members are taken in turn; by SRV records the best priority first, and by weight.
2. A member that can't be reached is left out until a look at it, every `retry` seconds, succeeds.
3. Nobody's bytes are kept for him: who does not read is not read for.
4. When one side ends, so does the other.
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Callable, Coroutine, Sequence
from typing import Final, cast

from trouped.net.dial_errors import dial_error
from trouped.net.go_syntax import SECOND, format_duration
from trouped.net.tcp_keepalive import keep_alive
from trouped.supervisor.bootstrap.srv_records import SrvRecord

ACCEPT_PAUSE: Final = 0.1  # after an accept that failed for want of descriptors
DIAL_TIMEOUT: Final = 10.0  # with the lookup of the name; the kernel would try for two minutes
CLOSE_TIMEOUT: Final = 10.0  # for the last bytes of a connection whose other side has ended
WITHOUT_WEIGHT: Final = 0.01  # how often who has none is taken where others have (RFC 2782)


class Remote:
    """A member: its record, and whether it could be reached last time."""

    def __init__(self, record: SrvRecord) -> None:
        self.record = record
        self.active = True

    @property
    def address(self) -> str:
        """host:port."""
        host, port = self.record.target, self.record.port
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Choice:
    """Who is next (rule 1). `chance` returns a number from 0 to 1."""

    def __init__(
        self, remotes: Sequence[Remote], chance: Callable[[], float] = random.random
    ) -> None:
        self._remotes = remotes
        self._chance = chance
        self._turn = 0

    def pick(self) -> Remote | None:
        """Return the next member, None if none can be reached."""
        active = [remote for remote in self._remotes if remote.active]
        if not active:
            return None
        best = min(remote.record.priority for remote in active)
        active = [remote for remote in active if remote.record.priority == best]
        weighted = [remote for remote in active if remote.record.weight]
        others = [remote for remote in active if not remote.record.weight]
        if weighted and not (others and self._chance() < WITHOUT_WEIGHT):
            left = self._chance() * sum(remote.record.weight for remote in weighted)
            for remote in weighted:
                left -= remote.record.weight
                if left < 0:
                    return remote
            return weighted[-1]
        self._turn += 1
        return others[(self._turn - 1) % len(others)]


class Side(asyncio.Protocol):
    """One end of a pair. It reads no more than it has to before it is joined with the other."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: Side | None = None
        self._early: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Know the transport."""
        self.transport = cast(asyncio.Transport, transport)

    def join(self, other: Side) -> None:
        """Let two sides talk, or end both if one has gone meanwhile."""
        self.other, other.other = other, self
        for side in (self, other):
            if side.transport is not None:
                side.transport.resume_reading()
            early, side._early = side._early, []
            for data in early:
                side.data_received(data)
        for side in (self, other):
            if side.transport is None:
                side.connection_lost(None)

    def data_received(self, data: bytes) -> None:
        """Hand bytes on."""
        if self.other is not None:
            there = self.other.transport
            if there is not None and not there.is_closing():
                there.write(data)
        elif self.transport is not None:  # uvloop stops for nobody before it has begun
            self.transport.pause_reading()
            self._early.append(data)

    def pause_writing(self) -> None:
        """Read no more for who does not read (rule 3)."""
        if self.other is not None and self.other.transport is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        """Go on reading for him."""
        other = None if self.other is None else self.other.transport
        if other is not None and not other.is_closing():
            other.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the other side, once it has what was on its way (rule 4)."""
        del exc
        self.transport = None
        other, self.other = self.other, None
        if other is not None and other.transport is not None:
            transport = other.transport
            transport.close()
            if transport.get_write_buffer_size():
                asyncio.get_running_loop().call_later(CLOSE_TIMEOUT, transport.abort)


class TcpProxy:
    """Joins clients of a listening socket with members."""

    def __init__(
        self, records: Sequence[SrvRecord], retry: float, log: Callable[..., None]
    ) -> None:
        self.remotes = [Remote(record) for record in records]
        self._choice = Choice(self.remotes)
        self._retry = retry
        self._log = log
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, listener: socket.socket) -> None:
        """Accept clients until the process ends."""
        loop = asyncio.get_running_loop()
        self._start(self._look_again())
        while True:
            try:
                client, _ = await loop.sock_accept(listener)
            except OSError:  # no descriptors or memory: others may give some back
                await asyncio.sleep(ACCEPT_PAUSE)
                continue
            client.setblocking(False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._start(self._join(client))

    def _start(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _join(self, client: socket.socket) -> None:
        """Find a member for a client, and let them talk."""
        member = await self._dial()
        if member is None:
            client.close()
            return
        try:
            _, side = await asyncio.get_running_loop().connect_accepted_socket(Side, client)
        except OSError:  # it has gone
            client.close()
            side = Side()
        side.join(member)

    async def _dial(self) -> Side | None:
        """Return the connection to a member, None if nobody can be reached."""
        while (remote := self._choice.pick()) is not None:
            try:
                return await self._connect(remote)
            except OSError as error:
                remote.active = False
                self._log(
                    "warn",
                    "deactivated endpoint",
                    address=remote.address,
                    interval=self._interval,
                    error=dial_error(remote.record.target, remote.record.port, error),
                )
        return None

    async def _connect(self, remote: Remote) -> Side:
        loop = asyncio.get_running_loop()
        record = remote.record
        async with asyncio.timeout(DIAL_TIMEOUT):
            transport, side = await loop.create_connection(Side, record.target, record.port)
        keep_alive(transport)
        return side

    @property
    def _interval(self) -> str:
        return format_duration(round(self._retry * SECOND))

    async def _look_again(self) -> None:
        """Take members back that can be reached again (rule 2)."""
        while True:
            await asyncio.sleep(self._retry)
            for remote in self.remotes:
                if not remote.active:
                    self._start(self._try(remote))

    async def _try(self, remote: Remote) -> None:
        try:
            side = await self._connect(remote)
        except OSError as error:
            self._log(
                "warn",
                "failed to activate endpoint (stay inactive for another interval)",
                address=remote.address,
                interval=self._interval,
                error=dial_error(remote.record.target, remote.record.port, error),
            )
            return
        if side.transport is not None:
            side.transport.close()
        remote.active = True
        self._log("info", "activated", address=remote.address)
