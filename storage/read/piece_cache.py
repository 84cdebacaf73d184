"""An optimisation: reuses the serialized form of keys that are listed again and have not changed.

Many clients poll a prefix, and several clients often list the same keys at once. A *piece* is one
serialized batch of a range. Checking that none of its keys has changed takes about a tenth of the
time of reading it again, and concurrent responses share its memory.

Every use of a piece is preceded by that check, in the reader's own transaction, so nothing ever has
to invalidate the cache. The check needs a transaction that sees the piece's revision, because a
compaction may have removed every trace of a later deletion.

The cache is small unless a larger one would be hit. An evicted piece leaves a *ghost*, an entry
without the data. The capacity grows whenever a read could have used a ghost, and `age` shrinks it
again. Reading a large range once therefore takes no additional memory.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Generator
from typing import Final

from trouped.base.records import slotted
from trouped.kv.encoding import encode_kvs
from trouped.storage.read.windows import RangeCursor, has_changed

BYTES_MIN: Final = 4 << 20
BYTES_MAX: Final = 128 << 20
GHOSTS_MAX: Final = 4096
KEYS_MIN: Final = 16
"""A piece with fewer keys is not kept, because reading it costs little more than the check."""
_OVERHEAD_BYTES: Final = 300

_Name = tuple[bytes, bool]
"""A piece's first key, and whether it has values."""


@slotted
class _Piece:
    """The `count` keys that lie between the piece's first key and `stop` at `revision`."""

    data: bytes
    count: int
    stop: bytes
    revision: int
    size: int
    is_recent: bool = True

    def serves(self, cursor: RangeCursor) -> bool:
        """Whether this piece, which lies within the cursor's range, can be its next batch."""
        source = cursor.source
        return (
            self.count <= cursor.left
            and source.compact_revision <= self.revision <= source.newest
            and not has_changed(source, cursor.key, self.stop, min(self.revision, source.at))
        )


class _LruList:
    """Pieces in the order of their last use, and their total size."""

    def __init__(self) -> None:
        self.pieces: OrderedDict[_Name, _Piece] = OrderedDict()
        self.size = 0

    def add(self, name: _Name, piece: _Piece) -> None:
        self.pieces[name] = piece
        self.size += piece.size

    def remove(self, name: _Name) -> None:
        if name in self.pieces:
            self.size -= self.pieces.pop(name).size

    def pop_oldest(self) -> tuple[_Name, _Piece]:
        name, piece = self.pieces.popitem(last=False)
        self.size -= piece.size
        return name, piece

    def age(self, size_min: int) -> None:
        while self.size > size_min and not next(iter(self.pieces.values())).is_recent:
            self.pop_oldest()
        for piece in self.pieces.values():
            piece.is_recent = False


class PieceCache:
    """The most recently read pieces of one gateway."""

    def __init__(self) -> None:
        self._kept = _LruList()
        self._ghosts = _LruList()
        self._capacity = BYTES_MIN

    @property
    def size(self) -> int:
        """The approximate memory that the pieces take, in bytes."""
        return self._kept.size

    @property
    def extra_bytes(self) -> int:
        """The memory that the pieces take beyond BYTES_MIN."""
        return max(0, self._kept.size - BYTES_MIN)

    @property
    def needs_aging(self) -> bool:
        """Whether the cache holds more than it does at rest."""
        return self._capacity > BYTES_MIN or self._ghosts.size > 0

    def read(self, cursor: RangeCursor) -> Generator[None, None, bytes]:
        """Return a cursor's next batch as a serialized RangeResponse that has only `kvs`."""
        key, name, at = cursor.key, (cursor.key, cursor.values), cursor.source.at
        piece = self._kept.pieces.get(name) or self._ghosts.pieces.get(name)
        until = None
        if piece is not None and (cursor.end is None or piece.stop <= cursor.end):
            if piece.serves(cursor):
                if piece.data:
                    piece.revision, piece.is_recent = max(piece.revision, at), True
                    self._kept.pieces.move_to_end(name)
                    cursor.advance(piece.stop, piece.count)
                    return piece.data
                self._capacity = min(self._capacity + piece.size, BYTES_MAX)
            until = piece.stop  # the piece that follows starts there
        before = cursor.count
        data = yield from cursor.read(encode_kvs, until)
        count = cursor.count - before
        if count >= KEYS_MIN:
            size = len(data) + len(key) + len(cursor.key) + _OVERHEAD_BYTES
            self._keep(name, _Piece(data, count, cursor.key, at, size))
        return data

    def _keep(self, name: _Name, piece: _Piece) -> None:
        kept, ghosts = self._kept, self._ghosts
        kept.remove(name)
        ghosts.remove(name)
        kept.add(name, piece)
        while kept.size > self._capacity:
            name, piece = kept.pop_oldest()
            piece.data = b""
            ghosts.add(name, piece)
        while ghosts.size > BYTES_MAX - self._capacity or len(ghosts.pieces) > GHOSTS_MAX:
            ghosts.pop_oldest()

    def shrink(self) -> None:
        """Drop the oldest pieces down to BYTES_MIN, because memory is short."""
        self._capacity = BYTES_MIN
        self._ghosts = _LruList()
        while self._kept.size > BYTES_MIN:
            self._kept.pop_oldest()

    def age(self) -> None:
        """Drop what has not been used since the previous call, down to BYTES_MIN."""
        self._kept.age(BYTES_MIN)
        self._ghosts.age(0)
        self._capacity = max(self._kept.size, BYTES_MIN)
