"""When the database's log begins anew, and what long reads do for it.

SQLite writes to the start of its log again once all of it is copied to the database and nobody
reads from it. Long reads let go of it every two seconds, but hardly ever together. So when the log
has outgrown its limit all of them are asked to rest, by a word on the board: until it has begun
anew, or for a second.

A v2 listing cannot rest, because it must be read in one transaction. While a reset is overdue no
new listing starts, so that those in progress end and leave a gap.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from time import monotonic, monotonic_ns
from typing import TYPE_CHECKING, Final

from trouped.actors.shared.applier_state import ApplierState, ApplierStateWriter
from trouped.storage.fs.files import scaled
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from trouped.storage.db.store import SqliteStore

LOG_BYTES_MAX: Final = scaled(256 << 20)
REST_BYTES: Final = LOG_BYTES_MAX * 5 // 4
BYTES_LEFT_MAX: Final = 4 << 20
"""What is not copied yet is copied at once, while clients wait."""
PAUSE_SECONDS: Final = 1.0
REST_NS: Final = 1_000_000_000
REST_EVERY_SECONDS: Final = 4.0
HOLD_SECONDS: Final = 15.0
HOLD_EVERY_SECONDS: Final = 60.0
"""Something else, such as a backup, may prevent the reset: listings wait only part of the time."""


class LogRestarts:
    """The applier's side."""

    def __init__(self, shared: ApplierStateWriter, ask_for_checkpoint: Callable[[], None]) -> None:
        self._ask_for_checkpoint = ask_for_checkpoint
        self._shared = shared
        self._next = self._next_rest = 0.0
        self.bytes_left: int | None = None
        """What the last checkpoint has left to copy, until `go_on` has seen it."""

    def go_on(self, store: SqliteStore) -> None:
        """Begin anew if the log is long and almost all is copied. No transaction is open."""
        bytes_left, self.bytes_left = self.bytes_left, None
        if bytes_left is None or store.wal_bytes() < LOG_BYTES_MAX:
            return
        now, rests = monotonic(), self._shared.long_reads_rest_until_ns > monotonic_ns()
        if bytes_left <= BYTES_LEFT_MAX and (rests or now >= self._next):
            if store.restart_wal():
                self._shared.long_reads_rest_until_ns = 0
                return
            self._next = now + PAUSE_SECONDS
        if store.wal_bytes() >= REST_BYTES and now >= self._next_rest:
            self._next_rest = now + REST_EVERY_SECONDS
            self._shared.long_reads_rest_until_ns = monotonic_ns() + REST_NS
            rests = True
        if rests:
            self._ask_for_checkpoint()


def long_reads_rest(shm: SharedTable) -> Callable[[], bool]:
    """Return what tells whether long reads are to let go of the database."""
    applier = ApplierState(shm)
    return lambda: applier.long_reads_rest_until_ns > monotonic_ns()


class ListingGate:
    """Holds back new v2 listings while a reset of the SQLite WAL is overdue."""

    def __init__(
        self, rest_until_ns: Callable[[], int], clock: Callable[[], float] = monotonic
    ) -> None:
        """`rest_until_ns()` is ApplierState.long_reads_rest_until_ns, which a reset clears."""
        self._rest_until_ns = rest_until_ns
        self._clock = clock
        self._closed_at = -inf

    def is_closed(self) -> bool:
        """Tell whether a listing has to wait before it starts."""
        now, rest_until_ns = self._clock(), self._rest_until_ns()
        if not rest_until_ns or now > rest_until_ns / 1e9 + REST_EVERY_SECONDS:
            self._closed_at = -inf
        elif now >= self._closed_at + HOLD_EVERY_SECONDS:
            self._closed_at = now
        return now < self._closed_at + HOLD_SECONDS
