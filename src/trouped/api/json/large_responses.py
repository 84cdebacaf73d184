"""Converts a large response of the KV service to JSON, one field at a time.

Parsing the whole response first would take four times its size in memory. The response may be
divided into pieces in any way, but its fields must be in the order of their numbers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Final

from google.protobuf.message import Message

from trouped.api.json.codec import to_json
from trouped.base.field_reader import FieldReader
from trouped.etcdpb import rpc_pb2 as pb

DIVISIBLE: Final = frozenset(
    (pb.RangeResponse, pb.PutResponse, pb.DeleteRangeResponse, pb.TxnResponse, pb.ResponseOp)
)
"""The messages that are converted field by field. Their scalars are all counts or booleans."""


def response_texts(kind: type[Message], pieces: Iterable[bytes], size: int) -> Iterator[str]:
    """Yield the JSON of a response of `size` bytes."""
    return _message_texts(kind, FieldReader(pieces), size)


def _message_texts(kind: type[Message], reader: FieldReader, size: int) -> Iterator[str]:
    if kind not in DIVISIBLE:
        yield to_json(kind.FromString(reader.take(size)))
        return
    yield "{"
    separator, previous = "", 0
    for number, run in groupby(reader.fields(size), itemgetter(0)):
        assert number > previous, f"field {number} of {kind.__name__} follows field {previous}"
        yield separator
        yield from _field_texts(kind, number, reader, (value for _, value in run))
        separator, previous = ",", number
    yield "}"


def _field_texts(
    kind: type[Message], number: int, reader: FieldReader, values: Iterator[int]
) -> Iterator[str]:
    """Yield a field's name and value. `values` has its varint, or the sizes of its messages."""
    name = kind.DESCRIPTOR.fields_by_number[number].name
    default = getattr(kind(), name)
    if isinstance(default, int):
        value = type(default)(next(values))
        assert value, f"{name} is serialized although it has its default"
        yield to_json(kind(**{name: value}))[1:-1]
    elif isinstance(default, Message):
        yield f'"{name}":'
        yield from _message_texts(type(default), reader, next(values))
    else:
        item_kind, separator = type(default.add()), f'"{name}":['
        for size in values:
            yield separator
            yield from _message_texts(item_kind, reader, size)
            separator = ","
        yield "]"
    assert next(values, None) is None, f"{name} is serialized twice"
