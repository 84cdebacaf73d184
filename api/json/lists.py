"""Converts a large response to a Range or a read-only txn to JSON, one piece at a time.

Parsing the whole response first would take four times its size in memory. This relies on how
storage/read/ divides a response: the pieces of a RangeResponse each hold whole fields, and in a
TxnResponse, each RangeResponse follows a piece that has only its tags and lengths.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

from trouped.api.json.codec import to_json
from trouped.etcdpb.rpc_pb2 import RangeResponse, TxnResponse

_KVS_TAG: Final = b"\x12"
_RESPONSE_OP_TAG: Final = b"\x1a"
_KVS: Final = '"kvs":['
_KVS_AT_ONCE: Final = 64
"""The pairs that are converted in one step, which then takes less than a millisecond."""


def range_texts(pieces: Iterable[bytes]) -> Iterator[str]:
    """Yield the JSON of a RangeResponse."""
    separator = ""
    yield "{"
    for are_kvs, run in groupby(filter(None, pieces), lambda piece: piece.startswith(_KVS_TAG)):
        yield separator
        separator = ","
        if are_kvs:
            yield from _kvs_texts(run)
        else:
            yield to_json(RangeResponse.FromString(b"".join(run)))[1:-1]
    yield "}"


def _kvs_texts(pieces: Iterable[bytes]) -> Iterator[str]:
    separator = _KVS
    for piece in pieces:
        kvs = RangeResponse.FromString(piece).kvs
        for first in range(0, len(kvs), _KVS_AT_ONCE):
            yield separator + ",".join(map(to_json, kvs[first : first + _KVS_AT_ONCE]))
            separator = ","
    yield "]"


def txn_texts(pieces: Iterable[bytes]) -> Iterator[str]:
    """Yield the JSON of a TxnResponse that has at least one RangeResponse."""
    runs = groupby(pieces, lambda piece: piece.startswith(_RESPONSE_OP_TAG))
    parts = (run for is_prefix, run in runs if not is_prefix)
    yield to_json(TxnResponse.FromString(b"".join(next(parts))))[:-1]
    separator = ',"responses":['
    for part in parts:
        yield separator + '{"response_range":'
        yield from range_texts(part)
        yield "}"
        separator = ","
    yield "]}"
