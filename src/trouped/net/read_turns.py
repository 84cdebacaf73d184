"""Keeps an event-loop iteration short by handling the input of busy connections in turn.

Otherwise an iteration would handle all input of all clients before it answers any. Once the
iteration's slice is used up, a connection queues with what it has just read, and reads no more.
Each step handles a slice's worth of that queue, in which cheap input goes first. Further input
stays in the kernel, and a connection waits only for this process's CPU, never for Raft or a disk.
"""

from collections.abc import Callable
from typing import Final, Protocol

from trouped.net.client_names import client_of
from trouped.policy.fair_queue import FairQueue

SLICE_SECONDS: Final = 0.002
READ_BYTES_MIN: Final = 1024
NEW_BYTE_SECONDS: Final = SLICE_SECONDS / READ_BYTES_MIN
"""The `seconds_per_byte` of a connection that has sent nothing yet."""
TINY_BYTES: Final = 48
"""Input up to this size, such as a ping or a keep-alive, is cheaper to handle than to queue."""
SHORT_BYTES: Final = 256
"""Input up to this size, such as a get, passes the queue while the slice lasts."""
QUEUED_BYTES: Final = 4 << 20
"""The waiting connections share this. A sudden crowd briefly takes a few times as much."""


class TurnTaker(Protocol):
    """A client's socket."""

    read_bytes: int
    """The most to read at once."""
    seconds_per_byte: float
    """How long its recent input took to handle, which predicts the cost of the next."""

    @property
    def connection(self) -> object:
        """What identifies the client."""

    def consume(self, nbytes: int) -> None:
        """Handle the input at the start of the shared buffer."""

    def wait_for_turn(self, *, waits: bool) -> None:
        """Stop or resume reading."""


class ReadTurns:
    """The input that waits in one server. All sockets read into `buffer`."""

    def __init__(
        self,
        buffer: memoryview,
        schedule: Callable[[Callable[[], None]], object],
        clock: Callable[[], float],
    ) -> None:
        self._buffer = buffer
        self._schedule = schedule
        self._clock = clock
        self._waiting = FairQueue(_client)
        self.spent_seconds = 0.0
        """The time spent on input since the server last wrote to clients, or served the queue."""

    def buffer_for(self, reader: TurnTaker) -> memoryview:
        """Return the buffer for a read. It is the smaller, the more connections wait."""
        share = max(SHORT_BYTES, QUEUED_BYTES // (1 + len(self._waiting)))
        return self._buffer[: min(reader.read_bytes, share)]

    def has_read(self, reader: TurnTaker, nbytes: int) -> None:
        """Have the reader consume its input, now or in its turn."""
        queued = self._waiting.cost
        may_pass = (not queued or nbytes <= SHORT_BYTES) and self.spent_seconds < SLICE_SECONDS
        if may_pass or nbytes <= TINY_BYTES:
            self._consume(reader, nbytes)
            return
        if not queued:
            self._schedule(self._run_slice)
        # The last bytes of a large request bear its whole cost, which says little about the next.
        microseconds = 1 + int(min(nbytes * reader.seconds_per_byte, SLICE_SECONDS) * 1e6)
        self._waiting.push(id(reader), (reader, bytes(self._buffer[:nbytes])), microseconds)
        reader.wait_for_turn(waits=True)

    def _run_slice(self) -> None:
        until = self._clock() + SLICE_SECONDS
        while self._waiting:
            reader, data = self._waiting.pop()
            self._buffer[: len(data)] = data
            self._consume(reader, len(data))
            reader.wait_for_turn(waits=False)
            if self._waiting and self._clock() >= until:
                self._schedule(self._run_slice)
                break
        self.spent_seconds = 0.0

    def _consume(self, reader: TurnTaker, nbytes: int) -> None:
        began = self._clock()
        reader.consume(nbytes)
        took = self._clock() - began
        self.spent_seconds += took
        earlier = reader.seconds_per_byte * READ_BYTES_MIN  # so that a ping changes little
        reader.seconds_per_byte = (earlier + took) / (READ_BYTES_MIN + nbytes)
        if took > SLICE_SECONDS:
            reader.read_bytes = max(READ_BYTES_MIN, reader.read_bytes // 2)
        elif nbytes >= reader.read_bytes and 2 * took < SLICE_SECONDS:
            reader.read_bytes = 2 * nbytes


def _client(queued: tuple[TurnTaker, bytes]) -> str:
    reader, _ = queued
    return client_of(reader.connection)
