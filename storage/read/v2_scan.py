"""A directory too long for one turn of an event loop: a millisecond at a time, in one transaction.

There is no older state of the tree to go on with, so the transaction lasts until all is read. After
an installed snapshot it begins again in the new file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from trouped.storage.db.v2_tree import EmptyTree, TreeReads, tree_reads
from trouped.storage.read.scan import ScanPool, SlicedRead

Write = Callable[[TreeReads | EmptyTree], Iterator[str]]


class TreeScan(SlicedRead):
    """`body` is what `write(reads)` has yielded, `index` the store's at that moment."""

    guarded = False
    whole = True

    def __init__(self, pool: ScanPool, floor: int, write: Write) -> None:
        super().__init__(pool, floor)
        self._write = write
        self.body = bytearray()
        self.index = 0

    @property
    def in_transaction(self) -> bool:
        """Whether it has started to read, and so keeps the SQLite WAL from being reset."""
        return self._in_transaction

    def asked_revision(self) -> int:
        """See SlicedRead."""
        return 0

    def work(self) -> Iterator[None]:
        """See SlicedRead."""
        reads = tree_reads(self._queries)
        self.index = reads.index()
        self.body.clear()
        for text in self._write(reads):
            self.body += text.encode()
            yield

    def rest(self, now: float) -> None:
        """Go on in the same transaction."""

    def close(self) -> None:
        """See SlicedRead; a step after that begins again."""
        super().close()
        self._steps = None
