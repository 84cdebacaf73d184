"""Builds the serialized response to a Range in steps, by the rules of kv/range.py."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse
from trouped.kv.encoding import encode_kvs
from trouped.kv.range import arrange, fetch_limit, has_filters, merged, range_bounds, sort_key
from trouped.kv.store import KV
from trouped.storage.read.piece_cache import PieceCache
from trouped.storage.read.range_counts import RangeCounts
from trouped.storage.read.windows import BATCH_BYTES, RangeCursor, Source, list_kvs

RUN_KEYS: Final = 2000
"""The keys that are sorted in one step."""
MERGE_KEYS: Final = 500
"""The sorted keys that are merged in one step."""


class RangePieces:
    """The response to a RangeRequest, as a list of byte strings.

    Followed by `tail()`, the `pieces` concatenate to a serialized RangeResponse without a header.
    """

    def __init__(
        self, source: Source, counts: RangeCounts, cache: PieceCache, request: RangeRequest
    ) -> None:
        self._source = source
        self._counts = counts
        self._cache = cache
        self._request = request
        self._end = range_bounds(request.range_end) if request.range_end else request.key + b"\0"
        self._count = 0
        self._more = False
        self.pieces: list[bytes] = []

    def work(self) -> Iterator[None]:
        """Read the range into `pieces`, yielding often."""
        request = self._request
        if request.count_only:
            return self._count_from(request.key)
        if sort_key(request) is not None or has_filters(request):
            return self._arranged()
        return self._in_order()

    def tail(self) -> bytes:
        """Return the serialized `more` and `count` fields, which end the finished response."""
        return RangeResponse(more=self._more, count=self._count).SerializeToString()

    def _in_order(self) -> Iterator[None]:
        request = self._request
        cursor = self._cursor(values=not request.keys_only, limit=max(request.limit, 0))
        while not cursor.done:
            if piece := (yield from self._cache.read(cursor)):
                self.pieces.append(piece)
            if not cursor.done:
                yield
        yield from self._count_with(cursor)
        self._more = self._count > cursor.count

    def _arranged(self) -> Iterator[None]:
        """Read a filtered or sorted range: sort it in small runs, then merge the runs."""
        request = self._request
        values = not request.keys_only or request.sort_target == RangeRequest.VALUE
        cursor = self._cursor(values=values, limit=fetch_limit(request))
        runs: list[Sequence[KV]] = []
        run: list[KV] = []
        while not cursor.done:
            run += yield from cursor.read(list_kvs)
            if len(run) >= RUN_KEYS:
                runs.append(self._arrange(run))
                run = []
            yield
        runs.append(self._arrange(run))
        yield from self._count_with(cursor)
        cut = request.limit if request.limit > 0 else None
        self._more |= cut is not None and sum(map(len, runs)) > cut
        kvs: Iterator[KV] = islice(merged(request, runs), cut)
        if request.keys_only:
            kvs = ((kv[0], b"", *kv[2:]) for kv in kvs)
        while piece := encode_kvs(islice(kvs, MERGE_KEYS), BATCH_BYTES)[0]:
            self.pieces.append(piece)
            yield

    def _cursor(self, *, values: bool, limit: int) -> RangeCursor:
        return RangeCursor(self._source, self._request.key, self._end, values=values, limit=limit)

    def _count_with(self, cursor: RangeCursor) -> Iterator[None]:
        """Count the keys that a finished cursor has read, and those beyond its limit."""
        self._count = cursor.count
        if not cursor.left:
            yield from self._count_from(cursor.key)

    def _arrange(self, run: list[KV]) -> Sequence[KV]:
        found, more = arrange(self._request, run)
        self._more |= more
        return found

    def _count_from(self, key: bytes) -> Iterator[None]:
        self._count += yield from self._counts.count(self._source, key, self._end)
