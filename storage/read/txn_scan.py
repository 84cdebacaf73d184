"""Runs a read-only txn in steps, because its compares and ranges may cover many keys."""

from collections.abc import Generator, Iterable, Iterator
from functools import partial

from trouped.etcdpb.rpc_pb2 import Compare, TxnRequest, TxnResponse
from trouped.kv.encoding import range_header, response_op_prefix
from trouped.kv.range import range_bounds
from trouped.kv.txn import chosen_ranges, holds, holds_for_none
from trouped.storage.read.range_pieces import RangePieces
from trouped.storage.read.scan import ScanPool, SlicedRead
from trouped.storage.read.windows import RangeCursor, Source, list_kvs


class TxnScan(SlicedRead):
    """Evaluates a large read-only txn at one revision, in steps of about a millisecond.

    The response is the same as that of kv.txn.read_txn, which would block until it is done.
    """

    can_rewind = True

    def __init__(self, pool: ScanPool, request: TxnRequest, floor: int) -> None:
        super().__init__(pool, floor)
        self._request = request
        self._succeeded = True
        self._answers: list[RangePieces] = []
        self._discarded_bytes = 0
        self._done = False

    @property
    def held_bytes(self) -> int:
        """The memory that the response takes so far."""
        return sum([answer.held_bytes for answer in self._answers])

    def discard_pieces(self) -> int:
        """Drop the pieces that have been read, and return the size of all since the scan began."""
        for answer in self._answers:
            while answer.pieces:
                self._discarded_bytes += len(answer.take_piece())
        return self._discarded_bytes

    def rewind(self) -> None:
        """Extend `SlicedRead.rewind`."""
        super().rewind()
        self._answers = []

    def asked_revision(self) -> int:
        """Implement `SlicedRead.asked_revision`."""
        return 0

    def work(self) -> Iterator[None]:
        """Implement `SlicedRead.work`."""
        self._answers, self._discarded_bytes = [], 0
        self._succeeded = yield from all_hold(self, self._request.compare)
        for asked in chosen_ranges(
            self._request, self._succeeded, self.revision, self.compact_revision
        ):
            self.read_at(asked.revision)
            answer = self.answer(asked)
            self._answers.append(answer)
            yield from answer.work()
            yield
        self._done = True

    def body(self) -> list[bytes]:
        """Return the pieces of the whole TxnResponse, without header, once the scan is done."""
        assert self._done, "the scan is not done"
        body = [TxnResponse(succeeded=self._succeeded).SerializeToString()]
        head = range_header(self.revision)
        for answer in self._answers:
            response_range = [head, *answer.pieces, answer.tail()]
            size = sum(map(len, response_range))
            body += response_op_prefix(size), *response_range
        return body


def all_hold(source: Source, compares: Iterable[Compare]) -> Generator[None, None, bool]:
    """Return whether all compares hold, yielding often."""
    for compare in compares:
        end = range_bounds(compare.range_end) if compare.range_end else compare.key + b"\0"
        values, purpose = compare.target == Compare.VALUE, compare if compare.range_end else None
        cursor = RangeCursor(source, compare.key, end, values=values, purpose=purpose)
        passes = partial(holds, compare)
        while not cursor.done:
            if not all(map(passes, (yield from cursor.read(list_kvs)))):
                return False
            yield
        if not cursor.count and not holds_for_none(compare):
            first = RangeCursor(source, compare.key, end, values=False, limit=1)
            while not first.done:
                yield from first.read(list_kvs)
                yield
            if not first.count:
                return False
    return True
