"""Recomputes results that were too large to store, when their request is retried.

The state machine stores the result of each request, so that a retry gets the same answer
(session.py). For a result larger than 64 KiB (BODY_BYTES_MAX), it stores only the store's revisions
before and after the request. On a retry, this module executes the request again at the earlier
revision, without writing its changes, which gives the original response. Once the earlier revision
has been compacted, the result is the error "request already answered" instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trouped.etcdpb.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest
from trouped.kv.apply import apply_delete_range, apply_put
from trouped.kv.batch import Op
from trouped.kv.errors import ANSWERED_ALREADY, EtcdError
from trouped.kv.response_size import SizeBudget
from trouped.kv.store import KV, NO_ROW, Kept, Latest, Result, Store, row_id
from trouped.kv.txn import apply_txn
from trouped.kv.writer import HistoryWriter

BODY_BYTES_MAX: Final = 64 << 10
LOST: Final = -ANSWERED_ALREADY.number


def is_recalled(kept: Kept) -> bool:
    """Return whether a stored result holds only two revisions, and so must be recomputed."""
    return not isinstance(kept, int) and isinstance(kept[1], int)


def recall(store: Store, op: int, data: bytes, kept: Kept, compact: int) -> Result:
    """Return the original result of a retried request, recomputing it if it was not stored.

    Returns the error "request already answered" if the history needed for that is compacted.
    """
    if isinstance(kept, int):
        return kept
    revision, began = kept
    if isinstance(began, bytes):
        return revision, began
    if began < compact:
        return LOST
    past = _ReplayWriter(store, began)
    result: Result
    budget = SizeBudget()
    try:
        if op == Op.PUT:
            result = apply_put(past, PutRequest.FromString(data), budget)
        elif op == Op.DELETE_RANGE:
            result = apply_delete_range(past, DeleteRangeRequest.FromString(data), budget)
        else:
            result = apply_txn(past, TxnRequest.FromString(data), compact, budget)
    except EtcdError:  # it succeeded once, so an older revision that it read has been compacted
        return LOST
    assert not isinstance(result, int), "a big result came back small"
    assert result[0] == revision, f"revision {revision} came back as {result[0]}"
    return result


class _ReplayWriter(HistoryWriter):
    """A HistoryWriter for re-executing a request at an old revision.

    The request can read its own changes, but they are never written to the store.
    """

    __slots__ = ("_overlay", "_past", "_reads")

    def __init__(self, store: Store, revision: int) -> None:
        super().__init__(store, 0)
        self._reads = store
        self._past = revision
        self._overlay: dict[bytes, KV | None] = {}
        self.start(revision)

    def put(self, key: bytes, value: bytes | None, lease: int) -> None:
        """Implement `HistoryWriter.put`."""
        _, create_revision, version, _ = self.newest(key)
        revision = self.revision = self.next_revision
        self._overlay[key] = (
            None
            if value is None
            else (key, value, create_revision or revision, revision, version + 1, lease)
        )

    def newest(self, key: bytes) -> Latest:
        """Implement `Reads.newest`. Only the revision of the row id is right."""
        kv = self.get(key)
        return NO_ROW if kv is None else (row_id(kv[3]), kv[2], kv[4], kv[5])

    def get(self, key: bytes, revision: int = 0) -> KV | None:
        """Implement `Reads.get`."""
        if not revision and key in self._overlay:
            return self._overlay[key]
        return self._reads.get(key, revision or self._past)

    def scan(
        self,
        key: bytes,
        end: bytes | None,
        revision: int = 0,
        limit: int = 0,
        *,
        values: bool = True,
    ) -> Sequence[KV]:
        """Implement `Reads.scan`."""
        found = {kv[0]: kv for kv in self._reads.scan(key, end, revision or self._past)}
        for name, kv in self._overlay.items() if not revision else ():
            if key <= name and (end is None or name < end):
                found.pop(name, None)
                if kv is not None:
                    found[name] = kv
        kvs = sorted(found.values())
        return kvs[:limit] if limit else kvs

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        """Implement `Reads.count`."""
        return len(self.scan(key, end, revision))

    def has_lease(self, lease: int) -> bool:
        """Return True: the lease existed, because the request succeeded originally."""
        return True
