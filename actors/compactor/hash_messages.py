"""What compactors of different members ask each other: the hash of the history up to a revision.

A payload is msgpack, an array that begins with its kind; fields of a newer version stand at its end
and are passed over.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgpack

from trouped.base.records import message

_ASKED: Final = 1
_TOLD: Final = 2
_LIMIT: Final = 1 << 63


class Outcome(IntEnum):
    """What came of a question. Append-only."""

    HASHED = 0
    WORKS = 1  # ask again
    COMPACTED = 2
    FUTURE = 3
    AWAY = 4  # does not serve yet


class HashWordError(ValueError):
    """A payload is not what a compactor says."""


@message
class PeerHashRequest:
    """The hash up to `revision`, 0 for the newest, of a state that has applied the index `floor`.

    `number` names the question, also when it is asked again.
    """

    number: int
    revision: int
    floor: int = 0

    def encode(self) -> bytes:
        """Return the payload."""
        data: bytes = msgpack.packb((_ASKED, self.number, self.revision, self.floor))
        return data


@message
class PeerHashResponse:
    """The answer to a question. `revision` and `applied_index` are the member's own, then."""

    number: int
    outcome: int
    hash: int = 0
    hash_revision: int = 0
    compact_revision: int = 0
    revision: int = 0
    applied_index: int = 0

    def encode(self) -> bytes:
        """Return the payload."""
        columns = (self.number, self.outcome, self.hash, self.hash_revision)
        own = (self.compact_revision, self.revision, self.applied_index)
        data: bytes = msgpack.packb((_TOLD, *columns, *own))
        return data


def decode(payload: bytes) -> PeerHashRequest | PeerHashResponse:
    """Return what a payload holds. Raises HashWordError."""
    try:
        kind, *columns = msgpack.unpackb(payload)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise HashWordError(f"not a compactor's payload: {error}") from error
    if not all(type(value) is int and -_LIMIT <= value < _LIMIT for value in columns[:7]):
        raise HashWordError("a column is no integer")
    if kind == _ASKED and len(columns) >= 3:
        return PeerHashRequest(*columns[:3])
    if kind == _TOLD and len(columns) >= 7:
        return PeerHashResponse(*columns[:7])
    raise HashWordError(f"kind {kind!r} is unknown or incomplete")
