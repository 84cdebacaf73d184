"""Implements --namespace: adds a prefix to the keys in requests, and strips it from responses.

Clients see only the keys under the prefix. Requests about users and roles, and all others without
keys, pass through unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf.message import Message

from trouped.etcdpb import election_pb2 as election
from trouped.etcdpb import lock_pb2 as lock
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import EMPTY_KEY, EtcdError
from trouped.proxy.grpc.forwarding import Change
from trouped.proxy.grpc.nested_txns import change_txn_response


class Namespace:
    """Rewrites the keys in requests and responses for one namespace prefix."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix

    def interval(self, key: bytes, end: bytes) -> tuple[bytes, bytes]:
        r"""Return a range inside the namespace. An open end (b"\0") stops where the prefix ends."""
        if end == b"\0":
            end = _prefix_end(self._prefix)
        elif end:
            end = self._prefix + end
        return self._prefix + key, end

    def strip(self, key: bytes) -> bytes:
        """Remove the prefix from a key."""
        return key.removeprefix(self._prefix)

    def changes(self) -> dict[bytes, tuple[Change, Change]]:
        """Return the functions that rewrite serialized requests and responses, by method path."""
        changes: dict[bytes, tuple[Change, Change]] = {
            path: (partial(_rewrite, first, before), partial(_rewrite, second, after))
            for path, (first, before, second, after) in self._flat_methods().items()
        }
        changes[b"/etcdserverpb.KV/Txn"] = (
            partial(_rewrite, pb.TxnRequest, self._prefix_txn),
            partial(change_txn_response, self._strip_txn),
        )
        return changes

    def _flat_methods(self) -> dict[bytes, tuple[Any, Any, Any, Any]]:
        """Return each method's request type and rewriter, then its response type and rewriter."""
        put, delete, kv = (pb.PutRequest, pb.DeleteRangeRequest, b"/etcdserverpb.KV/")
        at_lock, at_election = b"/v3lockpb.Lock/", b"/v3electionpb.Election/"
        table: dict[bytes, tuple[Any, Any, Any, Any]] = {
            kv + b"Range": (
                pb.RangeRequest,
                self._prefix_range,
                pb.RangeResponse,
                self._strip_range,
            ),
            kv + b"RangeStream": (
                pb.RangeRequest,
                self._prefix_range,
                pb.RangeStreamResponse,
                lambda response: self._strip_range(response.range_response),
            ),
            kv + b"Put": (put, self._prefix_key, pb.PutResponse, self._strip_put),
            kv + b"DeleteRange": (
                delete,
                self._prefix_range,
                pb.DeleteRangeResponse,
                self._strip_delete,
            ),
            b"/etcdserverpb.Lease/LeaseTimeToLive": (
                pb.LeaseTimeToLiveRequest,
                _unchanged,
                pb.LeaseTimeToLiveResponse,
                self._strip_lease_keys,
            ),
            at_lock + b"Lock": (
                lock.LockRequest,
                self._prefix_name,
                lock.LockResponse,
                self._strip_key,
            ),
            at_lock + b"Unlock": (
                lock.UnlockRequest,
                self._prefix_key,
                lock.UnlockResponse,
                _unchanged,
            ),
        }
        for verb, change in (("Campaign", self._prefix_name), ("Leader", self._prefix_name)):
            request = getattr(election, f"{verb}Request")
            response = getattr(election, f"{verb}Response")
            table[at_election + verb.encode()] = (request, change, response, self._strip_leader)
        table[at_election + b"Observe"] = table[at_election + b"Leader"]
        for verb in ("Proclaim", "Resign"):
            request = getattr(election, f"{verb}Request")
            response = getattr(election, f"{verb}Response")
            table[at_election + verb.encode()] = (
                request,
                self._prefix_leader,
                response,
                _unchanged,
            )
        return table

    # --- requests -----------------------------------------------------------------------------

    def _prefix_key(self, request: Any) -> None:
        if not request.key:
            raise EtcdError(EMPTY_KEY)
        request.key = self._prefix + request.key

    def _prefix_range(self, request: Any) -> None:
        if not request.key:
            raise EtcdError(EMPTY_KEY)
        request.key, request.range_end = self.interval(request.key, request.range_end)

    def _prefix_name(self, request: Any) -> None:
        request.name = self._prefix + request.name

    def _prefix_leader(self, request: Any) -> None:
        request.leader.name = self._prefix + request.leader.name
        request.leader.key = self._prefix + request.leader.key

    def _prefix_txn(self, request: Any) -> None:
        for compare in request.compare:
            self._prefix_range(compare)
        for operation in (*request.success, *request.failure):
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                self._prefix_txn(operation.request_txn)
            elif kind == "request_put":
                self._prefix_key(operation.request_put)
            elif kind is not None:
                self._prefix_range(getattr(operation, kind))

    # --- responses ----------------------------------------------------------------------------

    def _strip_key(self, message: Any) -> None:
        message.key = self.strip(message.key)

    def _strip_range(self, response: Any) -> None:
        for pair in response.kvs:
            self._strip_key(pair)

    def _strip_put(self, response: Any) -> None:
        if response.HasField("prev_kv"):
            self._strip_key(response.prev_kv)

    def _strip_delete(self, response: Any) -> None:
        for pair in response.prev_kvs:
            self._strip_key(pair)

    def _strip_txn(self, response: Any) -> None:
        done: dict[str | None, Callable[[Any], None]] = {
            "response_range": self._strip_range,
            "response_put": self._strip_put,
            "response_delete_range": self._strip_delete,
            "response_txn": self._strip_txn,
        }
        for part in response.responses:
            kind = part.WhichOneof("response")
            if kind is not None:
                done[kind](getattr(part, kind))

    def _strip_lease_keys(self, response: Any) -> None:
        kept = [self.strip(key) for key in response.keys if key.startswith(self._prefix)]
        del response.keys[:]
        response.keys.extend(kept)

    def _strip_leader(self, response: Any) -> None:
        if isinstance(response, election.CampaignResponse):
            self._strip_key(response.leader)
            response.leader.name = self.strip(response.leader.name)
        elif response.HasField("kv"):
            self._strip_key(response.kv)


def _unchanged(message: Any) -> None:
    """Leave a message without keys unchanged."""


def _rewrite(kind: type[Message], change: Callable[[Any], None], data: bytes) -> bytes:
    message = kind.FromString(data)
    change(message)
    return message.SerializeToString()


def _prefix_end(prefix: bytes) -> bytes:
    r"""Return the first key after all keys with this prefix, or b"\0" if there is none."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"
