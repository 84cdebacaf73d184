"""Encodes and decodes the payload of a Raft entry: a batch of requests from one gateway.

Batching lets many requests share the cost of one round of consensus. A batch holds two parallel
sequences: one opcode byte per request, and the serialized requests as the clients sent them. The
requests have consecutive ids, so the request at position i has the id `first_id + i`.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final

import msgpack

from trouped.base.records import frozen

FIXARRAY: Final = 0x90
"""The high bits of the byte that begins a msgpack array of up to 15 fields."""
HEAD_BYTES: Final = 1 + 3 * 9
"""The most bytes that an encoded batch needs for its array header and first three fields.

These fields are the session id, the session's low-water mark and the first request id.
"""


type Caller = tuple[str, int]
"""A user name and the auth revision at which it was authenticated; see kv.auth.state."""


class Op(IntEnum):
    """The opcode of a request. The numbers are stored in Raft logs, so never change them."""

    OPEN_SESSION = 1
    """Opens the batch's session. The body is msgpack (member id, gateway number)."""
    PUT = 2
    """PutRequest."""
    DELETE_RANGE = 3
    """DeleteRangeRequest."""
    TXN = 4
    """TxnRequest."""
    COMPACT = 5
    """CompactionRequest."""
    MEMBER_ATTRIBUTES = 6
    """msgpack (member id, name, client URLs), as a member publishes them.

    The fourth and fifth fields are kv.version.REPLICA_RELEASE and whether the member is a read
    replica. Old Raft logs have a lower level, or lack them.
    """
    CLUSTER_VERSION = 7
    """UTF-8 text such as 3.7.0."""
    ALARM = 8
    """AlarmRequest."""
    LEASE_GRANT = 9
    """LeaseGrantRequest, with the id already chosen and the minimum TTL applied."""
    LEASE_REVOKE = 10
    """LeaseRevokeRequest of a client."""
    LEASE_EXPIRE = 11
    """The lessor revokes an expired lease (kv.lease_ops.encode_expiry).

    The request carries the proposing leader's term. It is ignored if its Raft entry has a different
    term.
    """
    LEASE_CHECKPOINT = 12
    """The lessor stores the remaining TTLs of leases (kv.lease_ops.encode_checkpoints).

    The request carries the proposing leader's term. It is ignored if its Raft entry has a different
    term.
    """
    AUTH = 13
    """A change of users, roles or tokens: kv.auth.management.AuthOp and its request."""
    V2 = 14
    """A change by the v2 API: kv.v2.request.V2Request."""
    DOWNGRADE = 15
    """The downgrade's target version as UTF-8, such as 3.6.0; empty to cancel the downgrade."""
    FOLLOW = 16
    """A step of a live migration: kv.migration.state.Step."""
    REHASH = 17
    """The next step of kv.rehash. The body is empty."""


KEY_OPS: Final = frozenset((Op.PUT, Op.DELETE_RANGE, Op.TXN))
"""The requests that change nothing but v3 keys."""


class BatchDecodeError(ValueError):
    """The data of an entry is not a batch."""


@frozen
class Batch:
    """The decoded payload of a Raft entry: requests that one gateway proposed together.

    - `session` is the id of the gateway's session, by which retries are deduplicated (session.py).
      0 means that the requests are idempotent and are not deduplicated.
    - `mark` is the session's low-water mark: every request with a lower id has been answered. A
      batch without requests only advances the mark.
    - `first_id` is the id of the first request, and `ops` has one opcode byte for each request.
    - `callers` identifies the user of each request. It is None if authentication was disabled when
      the gateway accepted the requests.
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
    """Encode a batch as the payload of a Raft entry. See Batch for the fields."""
    assert len(ops) == len(requests), f"{len(ops)} ops for {len(requests)} requests"
    fields: tuple[Any, ...] = session, mark, first_id, ops, requests
    if callers:  # store each caller once, plus an index into that list for each request
        if callers.count(callers[0]) == len(callers):
            fields += ([callers[0]], [0] * len(callers))
        else:
            positions = {caller: position for position, caller in enumerate(dict.fromkeys(callers))}
            fields += (list(positions), [positions[caller] for caller in callers])
    data: bytes = msgpack.Packer().pack(fields)
    return data


def batch_name(data: bytes) -> bytes | None:
    """Return a deduplication key: a value that an encoded batch shares with its retransmissions.

    The key is the first HEAD_BYTES bytes of the batch, so nothing has to be decoded. These bytes
    hold the session id, the session's low-water mark and the id of the first request. A session
    never reuses a request id, so batches with different requests have different keys. A batch that
    only opens a session or advances the low-water mark uses no request id; two such batches count
    as duplicates if their keys are equal.

    Returns None for a batch with session id 0, because such a batch is not deduplicated.
    """
    if len(data) < 2 or data[0] & 0xF0 != FIXARRAY or not data[1]:
        return None
    return data[:HEAD_BYTES]


def session_prefix(session: int) -> bytes:
    """Return the bytes that follow the first byte in every encoded batch of a session."""
    prefix: bytes = msgpack.packb(session)
    return prefix


def decode_batch(data: bytes) -> Batch:
    """Decode the data of an entry. Raises BatchDecodeError."""
    try:
        batch = Batch(*batch_fields(data))
        if len(batch.ops) != len(batch.requests):
            raise BatchDecodeError(f"{len(batch.ops)} ops for {len(batch.requests)} requests")
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise BatchDecodeError(f"not a batch: {error}") from error
    return batch


def batch_fields(data: bytes) -> tuple[int, int, int, bytes, list[bytes], list[Caller] | None]:
    """Return the fields of an encoded Batch, ignoring any added by a newer release.

    The caller must check that `ops` and `requests` have the same length.
    """
    session, mark, first_id, ops, requests, *more = msgpack.unpackb(data)
    return session, mark, first_id, ops, requests, _callers(more, len(ops)) if more else None


def _callers(fields: list[Any], count: int) -> list[Caller]:
    known = [(name, revision) for name, revision in fields[0]]
    callers = [known[position] for position in fields[1]]
    if len(callers) != count:
        raise BatchDecodeError(f"{len(callers)} callers for {count} requests")
    return callers
