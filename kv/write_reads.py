"""Lists the ranges that the applier loads into memory to apply a write.

The applier cannot refuse a write for lack of memory, because all members must agree on the outcome.
A gateway therefore measures these ranges before it proposes the write.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from trouped.etcdpb.rpc_pb2 import Compare, RangeRequest, TxnRequest
from trouped.kv.range import fetch_limit


def loaded_ranges(request: TxnRequest) -> Iterator[RangeRequest]:
    """Yield an unsorted Range for each read of a txn that may be large, in either branch."""
    for compare in request.compare:
        if compare.range_end:
            keys_only = compare.target != Compare.VALUE
            yield RangeRequest(key=compare.key, range_end=compare.range_end, keys_only=keys_only)
    for op in chain(request.success, request.failure):
        kind = op.WhichOneof("request")
        if kind == "request_txn":
            yield from loaded_ranges(op.request_txn)
        elif kind == "request_delete_range" and (deletion := op.request_delete_range).prev_kv:
            yield RangeRequest(key=deletion.key, range_end=deletion.range_end)
        elif kind == "request_range" and not (asked := op.request_range).count_only:
            yield RangeRequest(
                key=asked.key,
                range_end=asked.range_end,
                revision=max(asked.revision, 0),
                limit=fetch_limit(asked),
                keys_only=asked.keys_only and asked.sort_target != RangeRequest.VALUE,
            )
