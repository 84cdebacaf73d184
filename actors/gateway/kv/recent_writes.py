"""Remembers which clients have recently written which keys, for `troupectl explain KEY`.

It follows the writes that hot_sampler.py samples, and every grant and revocation of a lease. A
write counts once its response shows that it took effect, so a refused put or a failed compare names
no writer. Keys are kept only as hashes, which bounds the memory whatever their length.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final, cast

from trouped.base.recent import Recent
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.pool import parse_trusted
from trouped.net.grpc.call import Call, Payload
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Rpc
from trouped.observe.hot_counts import TXN_OPERATIONS_MAX

ENTRIES_MAX: Final = 2048
ROWS_MAX: Final = 100
_Change = tuple[str, int]
"""A verb, and the hash of a key or of a range, or the ID of a lease."""
_Reader = Callable[[bytes, bytes], tuple[int, Collection[_Change]]]
"""Returns the revision and the changes of a successful request, given also its response."""
Follow = Callable[[Call, bytes, int], None]
"""Takes a call, its request, and the number of requests that it stands for."""


class _Writes:
    """The writes of one connection to one key. `revision` is that of the last."""

    __slots__ = ("at", "count", "first_at", "revision")

    def __init__(self, now: float) -> None:
        self.at = self.first_at = now
        self.count = self.revision = 0


class RecentWrites:
    """One gateway's recent writes. Any thread may call `report`."""

    def __init__(self, user_of: Callable[[Call], str], clock: Callable[[], float]) -> None:
        self._user_of = user_of
        self._clock = clock
        self._table: Recent[tuple[_Change, str, str], _Writes] = Recent(
            ENTRIES_MAX, _Writes, clock()
        )
        self.sampled_at: float | None = None
        """When the sampler last left writes out."""

    def follower(self, rpc: Rpc) -> Follow | None:
        """Return the function that follows a call of this RPC; None if it writes nothing."""
        if (read := _READERS.get(rpc.name)) is None:
            return None

        def follow(call: Call, request: bytes, weight: int) -> None:
            call.on_end = partial(ended, call, call.on_end, request, weight)

        def ended(
            call: Call, tracer: Any, request: bytes, weight: int, response: Payload, error: str
        ) -> None:
            call.on_end = None  # a reference cycle
            if tracer is not None:
                tracer(response, error)
            if error or not isinstance(response, bytes):  # one in pieces is too large to parse
                return
            revision, changes = read(request, response)
            for change in changes:
                writes = self._table.use((change, call.peer, self._user_of(call)), self._clock())
                writes.count += weight
                writes.revision = revision

        return follow

    def intercept(self, rpc: Rpc, handler: Handler) -> Handler:
        """The interceptor that follows grants and revocations, which are not sampled."""
        if rpc.service != "Lease" or (follow := self.follower(rpc)) is None:
            return handler

        def handle(call: Call, data: bytes) -> None:
            follow(call, data, 1)
            handler(call, data)

        return handle

    def report(self, key: bytes, revisions: list[int], leases: list[int]) -> dict[str, Any]:
        """Return the newest writes to `key`, at `revisions`, or of `leases`. Times are ages."""
        entries, now, key_hash = self._table.items(), self._clock(), hash(key)
        rows, of_key = [], 0
        for ((verb, subject), address, user), writes in reversed(entries):
            is_of_lease = verb in ("grant", "revoke")
            is_of_key = not is_of_lease and subject == key_hash
            of_key += is_of_key
            is_named = subject in leases if is_of_lease else writes.revision in revisions
            if writes.count and (is_named or (is_of_key and of_key <= ROWS_MAX)):
                rows.append(
                    {
                        "verb": verb,
                        "is_of_key": is_of_key,
                        "lease": subject if is_of_lease else 0,
                        "revision": writes.revision,
                        "count": writes.count,
                        "address": address,
                        "user": user,
                        "age": now - writes.at,
                        "first_age": now - writes.first_at,
                    }
                )
        return {
            "rows": rows[: 2 * ROWS_MAX],
            "complete_age": now - self._table.complete_since,
            "has_dropped": self._table.has_dropped,
            "sampled_age": None if self.sampled_at is None else now - self.sampled_at,
        }


def _put(request: bytes, response: bytes) -> tuple[int, Collection[_Change]]:
    change = "put", hash(pb.PutRequest.FromString(request).key)
    return pb.PutResponse.FromString(response).header.revision, (change,)


def _delete(request: bytes, response: bytes) -> tuple[int, Collection[_Change]]:
    answer = pb.DeleteRangeResponse.FromString(response)
    changes = [_deletion(pb.DeleteRangeRequest.FromString(request))] if answer.deleted else []
    return answer.header.revision, changes


def _deletion(request: pb.DeleteRangeRequest) -> _Change:
    """The deletion of a range belongs to no key, and is found by its revision."""
    return "delete", hash((request.key, request.range_end) if request.range_end else request.key)


def _txn(request: bytes, response: bytes) -> tuple[int, Collection[_Change]]:
    answer = cast(pb.TxnResponse, parse_trusted(pb.TxnResponse, response))
    steps = islice(_steps(pb.TxnRequest.FromString(request), answer), TXN_OPERATIONS_MAX)
    return answer.header.revision, [change for change in steps if change]


def _steps(request: pb.TxnRequest, response: pb.TxnResponse) -> Iterator[_Change | None]:
    """Yield something for every executed operation, so that the caller's limit bounds the work."""
    branch = request.success if response.succeeded else request.failure
    for op, result in zip(branch, response.responses, strict=False):
        if op.HasField("request_put"):
            yield "put", hash(op.request_put.key)
        elif result.response_delete_range.deleted:
            yield _deletion(op.request_delete_range)
        else:
            yield None
            if op.HasField("request_txn"):
                yield from _steps(op.request_txn, result.response_txn)


def _grant(_: bytes, response: bytes) -> tuple[int, Collection[_Change]]:
    return 0, [("grant", pb.LeaseGrantResponse.FromString(response).ID)]


def _revoke(request: bytes, response: bytes) -> tuple[int, Collection[_Change]]:
    change = "revoke", pb.LeaseRevokeRequest.FromString(request).ID
    return pb.LeaseRevokeResponse.FromString(response).header.revision, [change]


_READERS: Final[dict[str, _Reader]] = {
    "KV/Put": _put,
    "KV/DeleteRange": _delete,
    "KV/Txn": _txn,
    "Lease/LeaseGrant": _grant,
    "Lease/LeaseRevoke": _revoke,
}
