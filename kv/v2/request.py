"""What the log has of the v2 API: requests that change the tree, and their results."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from operator import attrgetter
from typing import Any, Final, TypeAlias

import msgpack

from trouped.base.records import field_names, frozen
from trouped.kv.v2.errors import V2Error
from trouped.kv.v2.node import NEVER


class Verb(IntEnum):
    """What is to be done. Append-only: numbers are in the logs of living clusters."""

    SET = 1
    CREATE = 2
    CREATE_IN_ORDER = 3
    """A file, or a directory, below `path`, named by the store's index."""
    UPDATE = 4
    COMPARE_AND_SWAP = 5
    DELETE = 6
    COMPARE_AND_DELETE = 7
    SYNC = 8
    """The leader's word that it is `now`: what is due expires."""


@frozen
class V2Request:
    """One change. `now` and `expires` are by the clock of the member that took the request.

    `prev_value` and `prev_index` must fit where they are given (not empty, not 0). `unguarded`: the
    member serves v2 also while users of v3 have to say who they are.
    """

    verb: Verb
    path: bytes = b""
    now: int = 0
    value: bytes = b""
    expires: int = NEVER
    is_dir: bool = False
    recursive: bool = False
    refresh: bool = False
    prev_value: bytes = b""
    prev_index: int = 0
    unguarded: bool = False


DONE: Final = 0
MADE: Final = 1
"""Codes of results that are events, MADE of a node where there was none. Others are V2Codes."""
_SET: Final = int(Verb.SET)
_ALONE: Final = [NEVER, False, False, False, b"", 0]
"""What stands between a new value and `unguarded` where nothing else is asked."""
_VERBS: Final = {int(verb): verb for verb in Verb}
_FIELDS: Final = field_names(V2Request)
_values: Final = attrgetter(*_FIELDS)
_pack: Final[Callable[[object], bytes]] = msgpack.Packer().pack  # keeps as much as it ever took
SMALL_BYTES: Final = 64 << 10
Fields: TypeAlias = list[Any]


def encode_request(request: V2Request) -> bytes:
    """Return the data of a request of kv.batch.Op.V2."""
    data: bytes = msgpack.packb(_values(request))
    return data


def encode_set(path: bytes, now: int, value: bytes, *, unguarded: bool) -> bytes:
    """Return the same as encode_request for what is asked most: a file without a TTL."""
    pack = _pack if len(value) <= SMALL_BYTES else msgpack.packb
    return pack((_SET, path, now, value, NEVER, False, False, False, b"", 0, unguarded))


def fields_of(data: bytes) -> Fields:
    """Return the fields of a request as they are in the log; a newer version may have more."""
    fields: Fields = msgpack.unpackb(data)
    return fields


def request_of(fields: Fields) -> V2Request:
    """Return the request that has these fields."""
    verb, *rest = fields[: len(_FIELDS)]
    return V2Request(_VERBS[verb], *rest)


def decode_request(data: bytes) -> V2Request:
    """Return the request; fields of a newer version are passed over."""
    return request_of(fields_of(data))


def sets_value_alone(fields: Fields) -> bool:
    """Tell whether this is a request of `encode_set`."""
    return fields[0] == _SET and fields[4:10] == _ALONE


def encode_result(index: int, outcome: bytes | V2Error, *, made: bool = False) -> bytes:
    """Return the result of a request that left the store at `index`: an event, or none.

    The event is as kv.v2.text.kept_event gives it.
    """
    packed: bytes
    if isinstance(outcome, V2Error):
        packed = msgpack.packb((index, int(outcome.code), outcome.cause))
    else:
        packed = msgpack.packb((index, MADE if made else DONE, outcome))
    return packed


def encode_small_result(index: int, event: bytes) -> bytes:
    """Return the same as encode_result for a small event."""
    return _pack((index, DONE, event))


def decode_result(data: bytes) -> tuple[int, int, bytes]:
    """Return the store's index after a request, the code of its result, and its event or cause."""
    index, code, rest = msgpack.unpackb(data)[:3]
    return index, code, rest
