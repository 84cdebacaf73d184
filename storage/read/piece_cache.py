"""An optimisation: reuses the serialized form of keys that are listed again and have not changed.

Many clients poll a prefix, and several Kubernetes API servers list the same keys. A *piece* is one
serialized batch of a range. Checking that none of its keys has changed takes about a tenth of the
time of reading it again. Every use of a piece is preceded by that check, in the reader's own
transaction, so nothing ever has to invalidate the cache. The check needs a transaction that sees
the piece's revision: a compaction may have removed every trace of a later deletion.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Generator
from typing import Final

from trouped.base.records import slotted
from trouped.kv.encoding import encode_kvs
from trouped.storage.read.windows import RangeCursor, has_changed

BYTES_MAX: Final = 8 << 20
KEYS_MIN: Final = 16
"""A piece with fewer keys is not kept, because reading it costs little more than the check."""
_OVERHEAD_BYTES: Final = 300


@slotted
class _Piece:
    """The `count` keys that lie between the piece's first key and `stop` at `revision`."""

    data: bytes
    count: int
    stop: bytes
    revision: int
    size: int


class PieceCache:
    """The most recently read pieces, by their first key and whether they have values."""

    def __init__(self) -> None:
        self._pieces: OrderedDict[tuple[bytes, bool], _Piece] = OrderedDict()
        self.size = 0

    def read(self, cursor: RangeCursor) -> Generator[None, None, bytes]:
        """Return a cursor's next batch as a serialized RangeResponse that has only `kvs`."""
        source, key, name = cursor.source, cursor.key, (cursor.key, cursor.values)
        piece = self._pieces.get(name)
        until = None
        if piece is not None and (cursor.end is None or piece.stop <= cursor.end):
            since = min(piece.revision, source.at)
            if (
                piece.count <= cursor.left
                and source.compact_revision <= piece.revision <= source.newest
                and not has_changed(source, key, piece.stop, since)
            ):
                piece.revision = max(piece.revision, source.at)
                self._pieces.move_to_end(name)
                cursor.advance(piece.stop, piece.count)
                return piece.data
            until = piece.stop  # the piece that follows starts there
        before = cursor.count
        data = yield from cursor.read(encode_kvs, until)
        count = cursor.count - before
        if count >= KEYS_MIN:
            size = len(data) + len(key) + len(cursor.key) + _OVERHEAD_BYTES
            self._keep(name, _Piece(data, count, cursor.key, source.at, size))
        return data

    def _keep(self, name: tuple[bytes, bool], piece: _Piece) -> None:
        replaced = self._pieces.pop(name, None)
        self._pieces[name] = piece
        self.size += piece.size - (replaced.size if replaced else 0)
        while self.size > BYTES_MAX:
            self.size -= self._pieces.popitem(last=False)[1].size
