"""Implements --namespace: adds a prefix to the keys in requests, and strips it from responses.

Clients see only the keys under the prefix. Requests about users and roles, and all others without
keys, pass through unchanged, except for a snapshot. A namespace is therefore no access control:
only users and roles confine a client.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf.message import Message

from trouped.base.key_names import prefix_end
from trouped.kv.errors import EMPTY_KEY, Code, EtcdError
from trouped.net.grpc.call import Call
from trouped.net.grpc.rpcs import Keys, Rpc
from trouped.proxy.grpc.nested_txns import change_txn_response

Change = Callable[[bytes], bytes]
"""Rewrites a serialized message as it passes through the proxy. Raises DecodeError."""


def refuse_snapshot(call: Call, _: bytes) -> None:
    """Handle the Snapshot RPC, whose file would have the keys of every namespace."""
    call.finish(
        Code.PERMISSION_DENIED,
        "trouped: a proxy with --namespace serves no snapshot, which has all keys; ask a member",
    )


class Namespace:
    """Rewrites the keys in requests and responses for one namespace prefix."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix

    def interval(self, key: bytes, end: bytes) -> tuple[bytes, bytes]:
        r"""Return a range inside the namespace. An open end (b"\0") stops where the prefix ends."""
        if end == b"\0":
            end = prefix_end(self._prefix)
        elif end:
            end = self._prefix + end
        return self._prefix + key, end

    def strip(self, key: bytes) -> bytes:
        """Remove the prefix from a key."""
        return key.removeprefix(self._prefix)

    def changes(self, rpc: Rpc) -> tuple[Change | None, Change | None]:
        """Return the functions that rewrite an RPC's serialized requests and responses."""
        if rpc.keys is None:
            return None, None
        after = partial(_rewrite, rpc.signature.response, self._strip_response)
        if rpc.keys is Keys.LEASE:
            return None, after
        if rpc.keys is Keys.TXN:
            after = partial(change_txn_response, self._strip_response)
        prefix = {
            Keys.KEY: self._prefix_key,
            Keys.RANGE: self._prefix_range,
            Keys.TXN: self._prefix_txn,
            Keys.CONTENDERS: self._prefix_name,
            Keys.LEADER: self._prefix_leader,
        }[rpc.keys]
        return partial(_rewrite, rpc.signature.request, prefix), after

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

    def _strip_response(self, response: Any) -> None:
        """Strip the keys in a response. etcd's messages use the same field names for keys."""
        for field, value in response.ListFields():
            name = field.name
            if name in ("kvs", "prev_kvs"):
                for pair in value:
                    pair.key = self.strip(pair.key)
            elif name in ("key", "name"):
                setattr(response, name, self.strip(value))
            elif name == "keys":  # of a lease, which may also have keys in other namespaces
                value[:] = [self.strip(key) for key in value if key.startswith(self._prefix)]
            elif name == "responses":
                for part in value:
                    self._strip_response(part)
            elif name != "header" and isinstance(value, Message):
                self._strip_response(value)


def _rewrite(kind: type[Message], change: Callable[[Any], None], data: bytes) -> bytes:
    message = kind.FromString(data)
    change(message)
    return message.SerializeToString()
