"""Estimates what a write will cost the applier, in the unit of policy/write_window.py.

The number of keys in a range is unknown here, so every range counts as expensive. If the estimate
is too high, the write window grows and makes up for it.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from trouped.etcdpb.rpc_pb2 import DeleteRangeRequest, RequestOp, TxnRequest
from trouped.kv.batch import Op
from trouped.policy.write_window import REQUEST_COST

RANGE_COST: Final = 16 * REQUEST_COST
"""The smallest window admits one request with a range, and some cheap ones beside it."""
OPERATION_COST: Final = REQUEST_COST // 16
"""For each operation of a transaction."""
_TXN, _DELETE_RANGE = Op.TXN, Op.DELETE_RANGE  # an enum's members are slow to look up


def cost_of(op: int, request: bytes) -> int:
    """Return the cost of an encoded request."""
    cost = REQUEST_COST + len(request)
    try:
        if op == _TXN:
            return cost + _txn_cost(TxnRequest.FromString(request))
        if op == _DELETE_RANGE and DeleteRangeRequest.FromString(request).range_end:
            return cost + RANGE_COST
    except DecodeError:  # the state machine refuses it, which is cheap
        return cost
    return cost


def _txn_cost(txn: TxnRequest) -> int:
    cost = max(sum(map(_operation_cost, txn.success)), sum(map(_operation_cost, txn.failure)))
    for compare in txn.compare:
        if compare.range_end:
            cost += RANGE_COST
    return cost


def _operation_cost(operation: RequestOp) -> int:
    kind = operation.WhichOneof("request")
    if kind == "request_txn":
        return _txn_cost(operation.request_txn)
    if kind in ("request_range", "request_delete_range") and getattr(operation, kind).range_end:
        return RANGE_COST
    return OPERATION_COST
