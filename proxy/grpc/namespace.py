"""Requests below a prefix: clients see the keys of --namespace as if there were no others.

Users, roles and whatever has no keys go through as they are.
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
    """What a prefix makes of messages."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix

    def interval(self, key: bytes, end: bytes) -> tuple[bytes, bytes]:
        r"""Return key and range end below the prefix; the end b"\0" is that of the prefix."""
        if end == b"\0":
            end = _after(self._prefix)
        elif end:
            end = self._prefix + end
        return self._prefix + key, end

    def strip(self, key: bytes) -> bytes:
        """Take the prefix off a key."""
        return key.removeprefix(self._prefix)

    def changes(self) -> dict[bytes, tuple[Change, Change]]:
        """Return path -> what becomes of requests and of responses."""
        put, delete, kv = (pb.PutRequest, pb.DeleteRangeRequest, b"/etcdserverpb.KV/")
        at_lock, at_election = b"/v3lockpb.Lock/", b"/v3electionpb.Election/"
        table: dict[bytes, tuple[Any, Any, Any, Any]] = {
            kv + b"Range": (pb.RangeRequest, self._ranged, pb.RangeResponse, self._read),
            kv + b"RangeStream": (
                pb.RangeRequest,
                self._ranged,
                pb.RangeStreamResponse,
                lambda response: self._read(response.range_response),
            ),
            kv + b"Put": (put, self._keyed, pb.PutResponse, self._was_put),
            kv + b"DeleteRange": (delete, self._ranged, pb.DeleteRangeResponse, self._deleted),
            b"/etcdserverpb.Lease/LeaseTimeToLive": (
                pb.LeaseTimeToLiveRequest,
                _as_it_is,
                pb.LeaseTimeToLiveResponse,
                self._leased,
            ),
            at_lock + b"Lock": (lock.LockRequest, self._named, lock.LockResponse, self._bare_key),
            at_lock + b"Unlock": (lock.UnlockRequest, self._keyed, lock.UnlockResponse, _as_it_is),
        }
        for verb, change in (("Campaign", self._named), ("Leader", self._named)):
            request = getattr(election, f"{verb}Request")
            response = getattr(election, f"{verb}Response")
            table[at_election + verb.encode()] = (request, change, response, self._led)
        table[at_election + b"Observe"] = table[at_election + b"Leader"]
        for verb in ("Proclaim", "Resign"):
            request = getattr(election, f"{verb}Request")
            response = getattr(election, f"{verb}Response")
            table[at_election + verb.encode()] = (request, self._leads, response, _as_it_is)
        changes: dict[bytes, tuple[Change, Change]] = {
            path: (partial(_changed, first, before), partial(_changed, second, after))
            for path, (first, before, second, after) in table.items()
        }
        changes[kv + b"Txn"] = (
            partial(_changed, pb.TxnRequest, self._txn),
            partial(change_txn_response, self._txn_done),
        )
        return changes

    # --- requests -----------------------------------------------------------------------------

    def _keyed(self, request: Any) -> None:
        if not request.key:
            raise EtcdError(EMPTY_KEY)
        request.key = self._prefix + request.key

    def _ranged(self, request: Any) -> None:
        if not request.key:
            raise EtcdError(EMPTY_KEY)
        request.key, request.range_end = self.interval(request.key, request.range_end)

    def _named(self, request: Any) -> None:
        request.name = self._prefix + request.name

    def _leads(self, request: Any) -> None:
        request.leader.name = self._prefix + request.leader.name
        request.leader.key = self._prefix + request.leader.key

    def _txn(self, request: Any) -> None:
        for compare in request.compare:
            self._ranged(compare)
        for operation in (*request.success, *request.failure):
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                self._txn(operation.request_txn)
            elif kind == "request_put":
                self._keyed(operation.request_put)
            elif kind is not None:
                self._ranged(getattr(operation, kind))

    # --- responses ----------------------------------------------------------------------------

    def _bare_key(self, message: Any) -> None:
        message.key = self.strip(message.key)

    def _read(self, response: Any) -> None:
        for pair in response.kvs:
            self._bare_key(pair)

    def _was_put(self, response: Any) -> None:
        if response.HasField("prev_kv"):
            self._bare_key(response.prev_kv)

    def _deleted(self, response: Any) -> None:
        for pair in response.prev_kvs:
            self._bare_key(pair)

    def _txn_done(self, response: Any) -> None:
        done: dict[str | None, Callable[[Any], None]] = {
            "response_range": self._read,
            "response_put": self._was_put,
            "response_delete_range": self._deleted,
            "response_txn": self._txn_done,
        }
        for part in response.responses:
            kind = part.WhichOneof("response")
            if kind is not None:
                done[kind](getattr(part, kind))

    def _leased(self, response: Any) -> None:
        kept = [self.strip(key) for key in response.keys if key.startswith(self._prefix)]
        del response.keys[:]
        response.keys.extend(kept)

    def _led(self, response: Any) -> None:
        if isinstance(response, election.CampaignResponse):
            self._bare_key(response.leader)
            response.leader.name = self.strip(response.leader.name)
        elif response.HasField("kv"):
            self._bare_key(response.kv)


def _as_it_is(message: Any) -> None:
    """Change nothing."""


def _changed(kind: type[Message], change: Callable[[Any], None], data: bytes) -> bytes:
    message = kind.FromString(data)
    change(message)
    return message.SerializeToString()


def _after(prefix: bytes) -> bytes:
    r"""Return the first key behind all with a prefix; b"\0" if there is none."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"
