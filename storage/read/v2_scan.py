"""Lists a large directory of the v2 API in one read transaction, in steps of a millisecond.

Long v3 reads can switch to a new transaction midway, because they can read their original revision
from the MVCC history. The v2 store keeps no old versions, so a listing must hold one transaction
until it is complete. If a snapshot or a rewrite replaces the database meanwhile, the listing
restarts in the new database file.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from trouped.storage.db.v2_tree import EmptyTree, TreeReads, tree_reads
from trouped.storage.read.scan import ScanPool, SlicedRead

Write = Callable[[TreeReads | EmptyTree], Iterator[str]]
PIECE_BYTES: Final = 256 << 10
"""A response is kept in pieces, because one growing buffer is in memory twice while it moves."""
STEP_COPIES: Final = 3
"""The copies of a step's text that outlast it: its parts, their join, and the freed encoding."""


class TreeScan(SlicedRead):
    """Lists a v2 directory in steps.

    `write(reads)` yields the response text, whose pieces are collected in `body`. `index` is the v2
    store's index at the time of the listing.
    """

    guarded = False
    whole = True
    can_rewind = True

    def __init__(self, pool: ScanPool, floor: int, write: Write) -> None:
        super().__init__(pool, floor)
        self._write = write
        self.body: deque[bytes] = deque()
        self.index = 0
        self._body_bytes = self._step_bytes = 0

    @property
    def in_transaction(self) -> bool:
        """Whether the listing has a transaction open, which blocks a reset of the SQLite WAL."""
        return self._in_transaction

    @property
    def held_bytes(self) -> int:
        """The memory that the response takes so far."""
        return self._body_bytes + STEP_COPIES * self._step_bytes

    def rewind(self) -> None:
        """Extend `SlicedRead.rewind`."""
        super().rewind()
        self.body.clear()
        self._body_bytes = self._step_bytes = 0

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return 0

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        reads = tree_reads(self.queries)
        self.index = reads.index()
        self.body.clear()
        rest = bytearray()
        for text in self._write(reads):
            rest += text.encode()
            while len(rest) > PIECE_BYTES:
                self.body.append(bytes(rest[:PIECE_BYTES]))
                del rest[:PIECE_BYTES]
            self._body_bytes = len(self.body) * PIECE_BYTES + len(rest)
            self._step_bytes = len(text)
            yield
        self.body.append(bytes(rest))

    def rest(self, now: float) -> None:
        """Keep the read transaction open, even when other scans must end theirs.

        The v2 store keeps no old versions, so a new transaction could not continue the same
        listing.
        """

    def close(self) -> None:
        """Return the connection to the pool. An unfinished listing restarts at its next step."""
        super().close()
        self._steps = None
