"""A raft entry's data: one batch of requests as one gateway sent it.

The cost of consensus is paid per batch, so a batch is columns: a byte per request that says what
it is, and the client's own bytes. Request number i has the id `first_id + i`.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final, TypeAlias

import msgpack

from trouped.base.records import message

FIXARRAY: Final = 0x90
"""The high bits of the byte that begins a msgpack array of up to 15 fields."""
HEAD_BYTES: Final = 1 + 3 * 9
"""That byte and three integers, of 9 bytes at most each."""


Caller: TypeAlias = tuple[str, int]
"""A user's name and the auth revision it was found at; see kv.auth.state."""


class Op(IntEnum):
    """What a request is. Append-only: numbers are in the logs of living clusters."""

    OPEN_SESSION = 1
    """msgpack (member id, slot): open the batch's session."""
    PUT = 2
    """PutRequest."""
    DELETE_RANGE = 3
    """DeleteRangeRequest."""
    TXN = 4
    """TxnRequest."""
    COMPACT = 5
    """CompactionRequest."""
    MEMBER_ATTRIBUTES = 6
    """msgpack (member id, name, client URLs): what a member publishes of itself; and, if it knows,
    what all members can do (kv.version.RELEASE)."""
    CLUSTER_VERSION = 7
    """UTF-8 text such as 3.7.0."""
    ALARM = 8
    """AlarmRequest."""
    LEASE_GRANT = 9
    """LeaseGrantRequest, with its id and a TTL that is not below the least one."""
    LEASE_REVOKE = 10
    """LeaseRevokeRequest of a client."""
    LEASE_EXPIRE = 11
    """A lessor's revocation of one lease: kv.lease_ops.encode_expiry. Fenced."""
    LEASE_CHECKPOINT = 12
    """A lessor's checkpoints: kv.lease_ops.encode_checkpoints. Fenced."""
    AUTH = 13
    """A change of users, roles or tokens: kv.auth.management.AuthOp and its request."""
    V2 = 14
    """A change by the v2 API: kv.v2.request.V2Request."""
    DOWNGRADE = 15
    """UTF-8 text of the version to go to, such as 3.6.0; empty to stay."""


class BatchDecodeError(ValueError):
    """The data of an entry is not a batch."""


@message
class Batch:
    """A decoded batch.

    Invariant: one byte of `ops` for each request. `session` 0 is a proposer whose requests are
    idempotent by content; it is never deduplicated. Every request of the session with an id below
    `mark` has been answered. A batch without requests only moves the mark. `callers` has who asked
    for each request; None where the gateway took authentication to be off.
    """

    session: int
    mark: int
    first_id: int
    ops: bytes
    requests: list[bytes]
    callers: list[Caller] | None = None


def encode_batch(
    session: int,
    mark: int,
    first_id: int,
    ops: bytes,
    requests: Sequence[bytes],
    callers: Sequence[Caller] | None = None,
) -> bytes:
    """Return the data of an entry. See Batch for the fields."""
    assert len(ops) == len(requests), f"{len(ops)} ops for {len(requests)} requests"
    fields: tuple[Any, ...] = session, mark, first_id, ops, requests
    if callers:  # each once, and a place among them for each request
        if callers.count(callers[0]) == len(callers):
            fields += ([callers[0]], [0] * len(callers))
        else:
            places = {caller: place for place, caller in enumerate(dict.fromkeys(callers))}
            fields += (list(places), [places[caller] for caller in callers])
    data: bytes = msgpack.packb(fields)
    return data


def batch_name(data: bytes) -> bytes | None:
    """Return what tells a batch of a session from all others, copies of it apart; None without one.

    Its first bytes, undecoded: they hold the session, the mark and the first id entirely, and a
    session gives each number to one batch for ever. Openings and marks, which have no number, are
    copies of each other if they are equal there. Batches of session 0 have no name.
    """
    if len(data) < 2 or data[0] & 0xF0 != FIXARRAY or not data[1]:
        return None
    return data[:HEAD_BYTES]


def decode_batch(data: bytes) -> Batch:
    """Return the batch that an entry carries; fields of a newer version are passed over.

    Raises BatchDecodeError.
    """
    try:
        session, mark, first_id, ops, requests, *more = msgpack.unpackb(data)
        if len(ops) != len(requests):
            raise BatchDecodeError(f"{len(ops)} ops for {len(requests)} requests")
        callers = None
        if more:
            known = [(name, revision) for name, revision in more[0]]
            callers = [known[place] for place in more[1]]
            if len(callers) != len(ops):
                raise BatchDecodeError(f"{len(callers)} callers for {len(ops)} requests")
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise BatchDecodeError(f"not a batch: {error}") from error
    return Batch(session, mark, first_id, ops, requests, callers)
