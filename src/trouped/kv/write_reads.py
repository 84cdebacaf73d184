"""Lists the ranges that a gateway measures before it proposes a write.

A write whose response cannot fit into the gateway's memory is better refused than applied. Releases
up to 0.4 need more protection, because their appliers load every range that a write reads.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Final

from trouped.etcdpb.rpc_pb2 import Compare, RangeRequest, TxnRequest
from trouped.kv.range import fetch_limit

PAGED_RELEASE: Final = 5
"""The first release (kv.version.RELEASE) whose applier reads ranges in pages."""


def loaded_ranges(request: TxnRequest, *, is_paged: bool = False) -> Iterator[RangeRequest]:
    """Yield an unsorted Range for each read of a txn that may be large, in either branch.

    With `is_paged`, only the pairs that the response returns count.
    """
    for compare in request.compare:
        if compare.range_end and not is_paged:
            keys_only = compare.target != Compare.VALUE
            yield RangeRequest(key=compare.key, range_end=compare.range_end, keys_only=keys_only)
    for op in chain(request.success, request.failure):
        kind = op.WhichOneof("request")
        if kind == "request_txn":
            yield from loaded_ranges(op.request_txn, is_paged=is_paged)
        elif kind == "request_delete_range" and (deletion := op.request_delete_range).prev_kv:
            yield RangeRequest(key=deletion.key, range_end=deletion.range_end)
        elif kind == "request_range" and not (asked := op.request_range).count_only:
            yield RangeRequest(
                key=asked.key,
                range_end=asked.range_end,
                revision=max(asked.revision, 0),
                limit=asked.limit if is_paged else fetch_limit(asked),
                keys_only=asked.keys_only and asked.sort_target != RangeRequest.VALUE,
            )
