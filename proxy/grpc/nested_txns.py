"""Changes txn responses that are nested more deeply than protobuf will parse.

The parser stops at 100 levels of messages, and a response has up to three levels more than its
request. The outermost txns of such a response are therefore taken apart as plain fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from trouped.etcdpb.rpc_pb2 import ResponseOp, TxnResponse
from trouped.raft.varint import varint

OUTER_TXNS_MAX: Final = 3
"""Each is two levels: enough for the response to any request that could be parsed."""
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2


def change_txn_response(
    change: Callable[[TxnResponse], None], data: bytes, outer_txns: int = OUTER_TXNS_MAX
) -> bytes:
    """Return a serialized TxnResponse after `change`, which may get it in parts.

    Raises DecodeError.
    """
    try:
        response = TxnResponse.FromString(data)
    except DecodeError:
        if not outer_txns:
            raise
    else:
        change(response)
        return response.SerializeToString()

    def change_nested(txn: bytes) -> bytes:
        return change_txn_response(change, txn, outer_txns - 1)

    def change_operation(operation: bytes) -> bytes:
        alone = TxnResponse()
        try:
            alone.responses.add().ParseFromString(operation)
        except DecodeError:
            return _change_field(operation, ResponseOp.RESPONSE_TXN_FIELD_NUMBER, change_nested)
        change(alone)
        return alone.responses[0].SerializeToString()

    return _change_field(data, TxnResponse.RESPONSES_FIELD_NUMBER, change_operation)


def _change_field(message: bytes, number: int, change: Callable[[bytes], bytes]) -> bytes:
    """Return a serialized message with each value of one field changed; none is parsed."""
    parts = []
    fields: Any = UnknownFieldSet(Empty.FromString(message))  # its stub lacks iteration
    for field in fields:
        parts.append(varint(field.field_number << 3 | field.wire_type))
        if field.wire_type == _VARINT:
            parts.append(varint(field.data))
        elif field.wire_type == _LENGTH_DELIMITED:
            value = change(field.data) if field.field_number == number else field.data
            parts += [varint(len(value)), value]
        else:
            raise DecodeError(f"unexpected wire type {field.wire_type} in a txn response")
    return b"".join(parts)
