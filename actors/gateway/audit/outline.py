"""Reduces a large response of the KV service to what its audit line needs, without copying it."""

from __future__ import annotations

from collections.abc import Sequence

from trouped.base.field_reader import FieldReader
from trouped.etcdpb.rpc_pb2 import ResponseOp, TxnResponse


def outline(pieces: Sequence[bytes], *, is_txn: bool) -> bytes:
    """Return a response with only its header, and for a txn the branches that were taken."""
    found = TxnResponse()  # the header is the first field of every response
    _copy(FieldReader(pieces), sum(map(len, pieces)), found, is_txn=is_txn)
    return found.SerializeToString()


def _copy(reader: FieldReader, size: int, into: TxnResponse, *, is_txn: bool) -> None:
    for number, value in reader.fields(size):
        if number == TxnResponse.HEADER_FIELD_NUMBER:
            into.header.MergeFromString(reader.take(value))
        elif not is_txn:
            return
        elif number == TxnResponse.SUCCEEDED_FIELD_NUMBER:
            into.succeeded = bool(value)
        else:
            result = into.responses.add()
            for kind, length in reader.fields(value):
                if kind == ResponseOp.RESPONSE_TXN_FIELD_NUMBER:
                    _copy(reader, length, result.response_txn, is_txn=True)
