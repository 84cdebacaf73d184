"""Lets a test state keys and leases in a client's terms, whichever actor it has isolated."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from trouped.actors.json_form import read_bytes
from trouped.actors.messages import Propose
from trouped.etcdpb.rpc_pb2 import RangeRequest, RangeResponse
from trouped.storage.read.reader import Reader


class Store:
    """The data of an isolated actor's member. `submit` takes a batch of requests on its way."""

    def __init__(self, directory: Path, submit: Callable[[bytes], None]) -> None:
        self._directory = directory
        self._submit = submit

    def put(self, key: str | bytes, value: str | bytes = "", *, lease: int = 0) -> None:
        """Store a key."""
        self.request("put", key=key, value=value, lease=lease)

    def delete(self, key: str | bytes) -> None:
        """Delete a key."""
        self.request("delete_range", key=key)

    def grant(self, lease: int, *, ttl: int) -> None:
        """Grant the lease with this ID for `ttl` seconds."""
        self.request("lease_grant", ID=lease, TTL=ttl)

    def revoke(self, lease: int) -> None:
        """Revoke a lease, which deletes its keys."""
        self.request("lease_revoke", ID=lease)

    def compact(self, revision: int) -> None:
        """Compact the history."""
        self.request("compact", revision=revision)

    def request(self, kind: str, **fields: Any) -> None:
        """Submit any request, such as a `txn`, with the fields that it has in etcd's API."""
        self._submit(read_bytes({"batch": {"requests": [{kind: fields}]}}))

    def commit(self, proposal: Propose) -> None:
        """Apply what the actor has proposed, as if Raft had committed it."""
        self._submit(proposal.batch)

    def get(self, key: str | bytes) -> bytes | None:
        """Return a key's value in the database, or None."""
        with closing(Reader(self._directory)) as reader, reader.view() as view:
            body = view.range(RangeRequest(key=read_bytes(key)))
        return next((pair.value for pair in RangeResponse.FromString(body).kvs), None)
