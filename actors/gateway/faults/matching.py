"""Decides whether a client's request concerns a key prefix, and whether it needs a leader."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

from google.protobuf.message import DecodeError

from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.txn import is_read_only, is_serializable
from trouped.net.grpc.rpcs import Keys, Rpc
from trouped.storage.read.reader import Reader


def overlaps(prefix: bytes, begin: bytes, end: bytes | None) -> bool:
    """Return whether any key in [begin, end) starts with `prefix`. An `end` of None is no limit."""
    first = max(prefix, begin)
    return first.startswith(prefix) and (end is None or first < end)


def holds_prefix(view: Any, lease_id: int, prefix: bytes) -> bool:
    """Return whether a key that starts with `prefix` is attached to a lease."""
    key = view.lease_key(lease_id, prefix)
    return key is not None and bool(key.startswith(prefix))


class ClientRequest:
    """One request message of an RPC. It is parsed only if a rule depends on it."""

    def __init__(self, rpc: Rpc, data: bytes, reader: Reader) -> None:
        self.rpc = rpc
        self._data = data
        self._reader = reader

    @cached_property
    def _message(self) -> Any:
        """The parsed request. None if it names no keys, or is malformed and so will be refused."""
        try:
            return self.rpc.signature.request.FromString(self._data) if self.rpc.keys else None
        except DecodeError:
            return None

    def concerns(self, prefix: bytes) -> bool:
        """Return whether the request names a key with this prefix, or a lease that has one."""
        message = self._message
        if message is None:
            return False
        if self.rpc.keys is Keys.LEASE:
            with self._reader.view() as view:
                return holds_prefix(view, message.ID, prefix)
        return any(
            overlaps(prefix, key, None if end == b"\0" else end or key + b"\0")
            for key, end in _ranges(message)
        )

    @property
    def writes(self) -> bool:
        """Whether the request may change the store."""
        return bool(self.rpc.writes) if self._message is None else self.rpc.is_write(self._message)

    @property
    def needs_leader(self) -> bool:
        """Whether a member without a leader cannot serve the request."""
        message = self._message
        if isinstance(message, pb.RangeRequest):
            return not message.serializable
        if isinstance(message, pb.TxnRequest):
            return not (is_read_only(message) and is_serializable(message))
        return self.rpc.concerns_data and not self.rpc.leaderless


def _ranges(message: Any) -> Iterator[tuple[bytes, bytes]]:
    """Yield (key, range end) for each key or range that a request names."""
    if isinstance(message, pb.TxnRequest):
        for compare in message.compare:
            yield compare.key, compare.range_end
        for op in (*message.success, *message.failure):
            if kind := op.WhichOneof("request"):
                yield from _ranges(getattr(op, kind))
    elif isinstance(message, pb.WatchRequest):
        if message.HasField("create_request"):
            yield from _ranges(message.create_request)
    elif hasattr(message, "leader"):
        yield message.leader.key, b""
    elif hasattr(message, "name"):  # a lock or an election has the keys NAME/…
        yield message.name + b"/", message.name + b"0"
    else:
        yield message.key, getattr(message, "range_end", b"")
