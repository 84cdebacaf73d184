"""Txn requests: evaluate the compares, choose a branch, and apply it at one revision.

Rules, following Txn in etcd 3.5's applierV3backend:

1. All compares, including nested ones, see the state before the txn. The branch of the txn and of
   each nested txn is therefore chosen before any operation runs.
2. The chosen operations are then validated: first all puts, then all ranges. One failure refuses
   the txn, and nothing changes. This order decides which error is stored, so it must be the same in
   all trouped releases. etcd 3.7 validates in request order instead, so the error shown to the
   client is computed separately, by `check_in_order`.
3. The operations are applied in order, and each sees the effects of the earlier ones.
4. Each operation's response has a header with a revision. A put reports the txn's new revision; a
   range or a delete reports the revision that it saw. A nested txn has an empty header. The gateway
   actor adds the outermost header.
5. If the response is too large (response_size.py), the txn still takes effect, but the client gets
   an error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from trouped.etcdpb.rpc_pb2 import (
    Compare,
    PutRequest,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    TxnResponse,
)
from trouped.kv.apply import check_changes, delete_range, deletes, needs_previous, put, result_of
from trouped.kv.errors import COMPACTED, FUTURE_REV, KEY_NOT_FOUND, LEASE_NOT_FOUND, EtcdError
from trouped.kv.range import is_small, range_bounds, range_response
from trouped.kv.response_size import SizeBudget
from trouped.kv.store import KV, Reads, Result
from trouped.kv.writer import HistoryWriter

_MISSING: Final[KV] = (b"", b"", 0, 0, 0, 0)
_INTEGER_COLUMN: Final = {
    Compare.CREATE: (2, "create_revision"),
    Compare.MOD: (3, "mod_revision"),
    Compare.VERSION: (4, "version"),
    Compare.LEASE: (5, "lease"),
}
EMPTY_HEADER: Final = ResponseHeader()
CHECKS: Final = frozenset((KEY_NOT_FOUND, LEASE_NOT_FOUND, FUTURE_REV, COMPACTED))
"""The errors that checking a txn's operations can raise."""


def is_read_only(request: TxnRequest) -> bool:
    """Return whether both branches of a txn contain only Range operations.

    As in etcd, a txn that contains a nested txn is never considered read-only.
    """
    return all(op.HasField("request_range") for op in _both_branches(request))


def is_serializable(request: TxnRequest) -> bool:
    """Return whether both branches are serializable ranges only."""
    return all(
        op.HasField("request_range") and op.request_range.serializable
        for op in _both_branches(request)
    )


def is_small_txn(request: TxnRequest) -> bool:
    """Return whether a read-only txn takes bounded time: single keys at the newest revision."""
    return not any(compare.range_end for compare in request.compare) and all(
        is_small(op.request_range) for op in _both_branches(request)
    )


def _both_branches(request: TxnRequest) -> Iterator[RequestOp]:
    yield from request.success
    yield from request.failure


# --- compares -------------------------------------------------------------------------------------


def choose(reads: Reads, request: TxnRequest) -> list[bool]:
    """Evaluate the compares; return True for each txn that takes its success branch.

    The list starts with this txn, followed by the nested txns that will run, depth first.
    """
    path = [all(_holds_for_range(reads, compare) for compare in request.compare)]
    for op in _branch(request, path[0]):
        if op.HasField("request_txn"):
            path += choose(reads, op.request_txn)
    return path


def _branch(request: TxnRequest, succeeded: bool) -> Any:
    return request.success if succeeded else request.failure


def _holds_for_range(reads: Reads, compare: Compare) -> bool:
    """Return whether a compare holds for every key in its range.

    If the range has no keys, the compare is evaluated against a missing key.
    """
    kvs: list[KV] = []
    if compare.range_end:
        kvs += reads.scan(compare.key, range_bounds(compare.range_end))
    elif (kv := reads.get(compare.key)) is not None:
        kvs.append(kv)
    return all(holds(compare, kv) for kv in kvs) if kvs else holds_for_none(compare)


def holds_for_none(compare: Compare) -> bool:
    """Evaluate a compare whose range has no keys."""
    # A missing value cannot be expressed, so comparing it fails (etcd's applyCompare).
    return compare.target != Compare.VALUE and holds(compare, _MISSING)


def holds(compare: Compare, kv: KV) -> bool:
    """Evaluate a compare against one key-value pair."""
    order = 0
    if compare.target == Compare.VALUE:
        value = compare.value
        order = (kv[1] > value) - (kv[1] < value)
    elif compare.target in _INTEGER_COLUMN:
        column, field = _INTEGER_COLUMN[compare.target]
        number: int = getattr(compare, field)
        have: Any = kv[column]
        order = (have > number) - (have < number)
    if compare.result == Compare.EQUAL:
        return order == 0
    if compare.result == Compare.NOT_EQUAL:
        return order != 0
    if compare.result == Compare.GREATER:
        return order > 0
    if compare.result == Compare.LESS:
        return order < 0
    return True


# --- checks ---------------------------------------------------------------------------------------


def _chosen(request: TxnRequest, path: Iterator[bool]) -> Iterator[RequestOp]:
    for op in _branch(request, next(path)):
        if op.HasField("request_txn"):
            yield from _chosen(op.request_txn, path)
        else:
            yield op


def _check_writes(writer: HistoryWriter, request: TxnRequest, path: list[bool]) -> None:
    """Validate the puts in a txn's chosen branches, and check that its changes fit one revision.

    The number of changes is the number of puts plus the number of existing keys in each deleted
    range. Counting before the txn runs is safe: a delete cannot also remove a key that the txn
    puts, because api/v3/validate.py rejects such a txn.
    """
    changes = 0
    for op in _chosen(request, iter(path)):
        if op.HasField("request_put"):
            _check_put(writer, op.request_put)
            changes += 1
        elif op.HasField("request_delete_range"):
            changes += deletes(writer, op.request_delete_range)
    check_changes(changes)


def _check_put(writer: HistoryWriter, request: PutRequest) -> None:
    if needs_previous(request) and writer.get(request.key) is None:
        raise EtcdError(KEY_NOT_FOUND)
    if not writer.has_lease(request.lease):
        raise EtcdError(LEASE_NOT_FOUND)


def _check_ranges(request: TxnRequest, path: list[bool], current: int, compact: int) -> None:
    for op in _chosen(request, iter(path)):
        if op.HasField("request_range"):
            _check_range(op.request_range, current, compact)


def _check_range(request: RangeRequest, current: int, compact: int) -> None:
    """Raise EtcdError if a Range inside a txn asks for a future or compacted revision.

    Inside a txn, a negative revision is refused as compacted if it is below the compact revision. A
    standalone Range differs: it treats every negative revision as the newest revision.
    """
    if request.revision > current:
        raise EtcdError(FUTURE_REV)
    if request.revision and request.revision < compact:
        raise EtcdError(COMPACTED)


def check_in_order(
    reads: Reads,
    has_lease: Callable[[int], bool],
    request: TxnRequest,
    current: int,
    compact: int,
) -> None:
    """Raise the EtcdError that etcd 3.7 would report for this txn, if there is one.

    A txn can have several faults, and the client sees only the first one found. `apply_txn` checks
    all puts before all ranges, as etcd 3.5 does. This function follows etcd 3.7, which checks the
    operations in request order, and checks a put's lease before its key.

    If any compare covers a range of keys, this function checks nothing, because evaluating that
    compare could take too long.
    """
    if compares_ranges(request):
        return
    for op in _chosen(request, iter(choose(reads, request))):
        if op.HasField("request_range"):
            _check_range(op.request_range, current, compact)
        elif op.HasField("request_put"):
            put = op.request_put
            if put.lease and not has_lease(put.lease):
                raise EtcdError(LEASE_NOT_FOUND)
            if needs_previous(put) and reads.get(put.key) is None:
                raise EtcdError(KEY_NOT_FOUND)


def compares_ranges(request: TxnRequest) -> bool:
    """Return whether any compare, including those of nested txns, covers a range of keys."""
    return any(compare.range_end for compare in request.compare) or any(
        op.HasField("request_txn") and compares_ranges(op.request_txn)
        for op in _both_branches(request)
    )


# --- execution ------------------------------------------------------------------------------------


def apply_txn(
    writer: HistoryWriter, request: TxnRequest, compact: int, budget: SizeBudget
) -> Result:
    """Apply a txn. Raises EtcdError, in which case nothing has changed."""
    path = choose(writer, request)
    _check_writes(writer, request, path)
    _check_ranges(request, path, writer.revision, compact)
    response = TxnResponse()
    _execute(writer, request, iter(path), compact, response, budget)
    if len(response.responses) > 1:
        writer.counts.txns += 1
    return result_of(writer, response, budget)


def _execute(
    writer: HistoryWriter,
    request: TxnRequest,
    path: Iterator[bool],
    compact: int,
    response: TxnResponse,
    budget: SizeBudget,
) -> None:
    response.succeeded = next(path)
    for op in _branch(request, response.succeeded):
        answer = response.responses.add()
        kind = op.WhichOneof("request")
        if kind == "request_put":
            answer.response_put.CopyFrom(put(writer, op.request_put, budget))
            answer.response_put.header.revision = writer.next_revision
        elif kind == "request_range":
            if not budget.is_over:
                _answer_range(answer, writer, op.request_range, writer.revision, compact, budget)
        elif kind == "request_delete_range":
            deleted = delete_range(writer, op.request_delete_range, budget)
            answer.response_delete_range.CopyFrom(deleted)
            answer.response_delete_range.header.revision = writer.revision
        elif kind == "request_txn":
            answer.response_txn.header.CopyFrom(EMPTY_HEADER)
            _execute(writer, op.request_txn, path, compact, answer.response_txn, budget)


def _answer_range(
    answer: Any,
    reads: Reads,
    request: RangeRequest,
    current: int,
    compact: int,
    budget: SizeBudget | None = None,
) -> None:
    answer.response_range.CopyFrom(range_response(reads, request, current, compact, budget))
    answer.response_range.header.revision = current


def read_txn(reads: Reads, request: TxnRequest, current: int, compact: int) -> TxnResponse:
    """Answer a read-only txn without header. Raises EtcdError."""
    path = choose(reads, request)
    assert len(path) == 1, "a nested txn is not read-only"
    response = TxnResponse(succeeded=path[0])
    for asked in chosen_ranges(request, path[0], current, compact):
        _answer_range(response.responses.add(), reads, asked, current, compact)
    return response


def chosen_ranges(
    request: TxnRequest, succeeded: bool, current: int, compact: int
) -> list[RangeRequest]:
    """Return the ranges of a read-only txn's branch. Raises EtcdError if one can't be read."""
    _check_ranges(request, [succeeded], current, compact)
    return [op.request_range for op in _branch(request, succeeded)]
