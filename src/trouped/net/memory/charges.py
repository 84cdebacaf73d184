"""What one connection, and one request on it, hold of the process's account (account.py).

A request's `Charge` ends when its handler has answered it. If it is cancelled instead, that is
only when its objects are freed. A queue that still holds it pays for it, and so needs no bound.
"""

from collections.abc import Callable
from typing import Final, Protocol

from trouped.environment import env
from trouped.net.memory.account import Account

CALL_BYTES: Final = 2 << 10
"""What an open call or HTTP request takes, apart from its input."""
COPIES: Final = 2
"""A complete request counts this often, because handlers parse it."""
LARGE_BYTES: Final = 65_535
"""A longer request must be granted its memory. This is HTTP/2's initial flow-control window."""
SMALL_OUTPUT_BYTES: Final = 1 << 10
"""Output up to this size is counted only if a flush leaves it unsent."""
PROGRESS_BYTES: Final = 16 << 10
"""A client that neither sends nor reads this much is stalled."""


class Socket(Protocol):
    """A client's connection, as the account sees it."""

    def unsent_bytes(self) -> int:
        """Return the size of the output that the client has not read."""

    def moved_bytes(self) -> int:
        """Return how many bytes the client has sent and read so far."""

    def drop(self) -> None:
        """Disconnect the client."""


class Share:
    """One connection's part of the account. `socket` is None once the client has gone."""

    __slots__ = (
        "_moved",
        "account",
        "incomplete",
        "kept",
        "moved_at",
        "prepared",
        "requests",
        "socket",
        "unsent",
        "waits_for_turn",
    )

    def __init__(self, account: Account, socket: Socket | None) -> None:
        self.account = account
        self.socket = socket
        self.kept = self.requests = 0
        self.prepared = 0  # responses that are being encoded as fast as the client reads
        self.unsent = 0  # as last measured, plus what has been queued since
        self.incomplete = 0  # requests that the client is free to finish, or has pipelined
        self.waits_for_turn = False  # whether its input is queued (read_turns.py)
        self.moved_at = 0.0
        self._moved = 0

    def observe(self) -> None:
        """Have the account measure this connection, until it has no output and owes no input."""
        if self not in self.account.holders:
            self.account.holders[self] = None
            self.moved_at = env.monotonic()

    def may_produce(self, size: int, resume: Callable[[], None]) -> bool:
        """Return whether a producer may queue `size` bytes. If not, `resume` is called later."""
        return self.account.may_produce(size, self.unsent + size, resume)

    def queue(self, size: int) -> bool:
        """Count output that is about to be queued. Return False if it must be dropped instead."""
        if size <= SMALL_OUTPUT_BYTES:
            return True
        account = self.account
        if not (account.grow(size) or account.may_take(self.unsent + size)):
            return False
        self.observe()
        self.unsent += size
        account.output += size
        return True

    def measure(self, now: float) -> bool:
        """Update `unsent` and `moved_at`. Return whether the connection must still be observed."""
        if self.socket is None:
            self.unsent = 0
            return False
        unread, moved = self.socket.unsent_bytes(), self.socket.moved_bytes()
        self.unsent = unread + self.prepared
        if moved >= self._moved + PROGRESS_BYTES or not (unread or self.incomplete):
            self._moved, self.moved_at = moved, now
        return bool(self.unsent or self.incomplete)

    def drop(self) -> None:
        """Disconnect the client. Its memory counts until the connection has freed it."""
        self.moved_at = env.monotonic()
        if self.socket is not None:
            self.socket.drop()


class Charge:
    """The memory of one call or request, or of a connection itself."""

    __slots__ = ("_granted", "_kept", "_prepared", "received", "share")

    def __init__(self, share: Share) -> None:
        self.share = share
        self.received = self._kept = self._granted = self._prepared = 0

    def add(self, size: int) -> bool:
        """Charge input that waits to be answered. Return False if there is no room for it."""
        share = self.share
        account = share.account
        if not (account.grow(size) or account.may_receive(size, share.requests + size)):
            return False
        self.received += size
        share.requests += size
        account.requests += size
        return True

    def remove(self, size: int) -> None:
        """Undo an `add`."""
        self.received -= size
        self.share.requests -= size
        self.share.account.requests -= size

    def keep(self, size: int) -> bool:
        """Charge what lasts as long as the client wants. Return False if there is no room."""
        share = self.share
        if not share.account.may_keep(size, share.kept + size):
            return False
        self.release(-size)
        return True

    def release(self, size: int) -> None:
        """Undo a `keep`."""
        self._kept -= size
        self.share.kept -= size
        self.share.account.kept -= size

    def settle(self, extra: int = 0) -> bool:
        """Turn a request that stays open into kept memory, plus `extra`. Return as `keep` does."""
        if self._kept:  # settled before; its handler removes what it has added since
            return self.keep(extra)
        if not self.keep(self.received + self._granted + extra):
            return False
        self.remove(self.received)
        self.grant(0)
        return True

    def grant(self, size: int) -> None:
        """Set the memory of a large request."""
        growth, self._granted = size - self._granted, size
        self.share.requests += growth
        self.share.account.uploads += growth

    def prepare(self, size: int) -> None:
        """Set the memory of a response that is encoded as fast as its client reads."""
        share, growth = self.share, size - self._prepared
        self._prepared = size
        share.prepared += growth
        if growth > 0:
            share.observe()
            share.account.grow(growth)

    def answered(self) -> None:
        """End the charge for the request, which no queue holds any longer."""
        self.remove(self.received)
        if self._granted:
            self.grant(0)

    def __del__(self) -> None:
        if self.received or self._kept or self._granted or self._prepared:
            self.answered()
            self.release(self._kept)
            self.prepare(0)


class Upload:
    """A request or message that arrives in pieces.

    It is charged as it arrives. A large one `waits` until it is granted the rest of its memory, and
    its connection applies backpressure meanwhile. `on_granted()` is then called.
    """

    __slots__ = ("_charge", "_is_granted", "_on_granted", "_received", "_size", "waits")

    def __init__(self, charge: Charge, on_granted: Callable[[], None]) -> None:
        self._charge = charge
        self._on_granted = on_granted
        self._size = self._received = 0
        self.waits = self._is_granted = False
        charge.share.incomplete += 1
        charge.share.observe()

    def arrived(self, received: int, size: int) -> bool:
        """Note that `received` bytes of at most `size` are here. Return False to refuse them."""
        if size > LARGE_BYTES and not self._size:
            self._size = size
            self.ask()
        if not self._is_granted and received > self._received:
            if not self._charge.add(received - self._received):
                return False
            self._received = received
        return True

    def ask(self) -> None:
        """Get the memory for the whole request, or wait for it."""
        charge, size = self._charge, COPIES * self._size
        self._is_granted = charge.share.account.may_upload(size, charge.share.requests + size)
        self._set_waiting(waits=not self._is_granted)
        if self._is_granted:
            charge.remove(self._received)
            charge.grant(size)
            self._received = 0
            self._on_granted()

    def _set_waiting(self, *, waits: bool) -> None:
        if waits == self.waits:
            return
        share, self.waits = self._charge.share, waits
        if waits:
            share.incomplete -= 1
            share.account.waiting_uploads[self.ask] = None
            share.account.poll_soon()
        else:
            share.incomplete += 1
            del share.account.waiting_uploads[self.ask]
            share.observe()

    def complete(self, size: int) -> bool:
        """End the upload, and charge its request of `size` bytes. Return False to refuse that."""
        self.end()
        if not self._is_granted or size > self._size:  # decompression may have enlarged it
            return self._charge.add(COPIES * size)
        self._charge.grant(COPIES * size)
        return True

    def end(self) -> None:
        """End the upload, and free its memory."""
        self._set_waiting(waits=False)
        self._charge.share.incomplete -= 1
        self._charge.remove(self._received)
        self._charge.grant(0)
