"""Restricts administrative gRPC methods to users that have etcd's root role.

As in etcd, the role is checked once, when the request arrives. The state machine does not check it
again when it applies the request.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from trouped.api.backend import Backend
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call, Method

ADMIN_METHODS: Final = (
    b"/etcdserverpb.KV/Compact",
    b"/etcdserverpb.Cluster/MemberAdd",
    b"/etcdserverpb.Cluster/MemberRemove",
    b"/etcdserverpb.Cluster/MemberUpdate",
    b"/etcdserverpb.Cluster/MemberPromote",
    b"/etcdserverpb.Maintenance/Defragment",
    b"/etcdserverpb.Maintenance/Hash",
    b"/etcdserverpb.Maintenance/HashKV",
    b"/etcdserverpb.Maintenance/Snapshot",
    b"/etcdserverpb.Maintenance/MoveLeader",
    b"/etcdserverpb.Maintenance/Downgrade",
)


def as_root(backend: Backend, call: Call, proceed: Callable[[], None]) -> None:
    """Call `proceed` if the caller has the root role or authentication is disabled."""

    def serve(view: Any, call: Call) -> None:
        backend.guard.check_root(call, view)
        backend.soon(guarded(call, proceed))  # deferred: it may open a read view itself

    backend.read(call, serve, serializable=True)


def restrict_admin_methods(backend: Backend, router: Mapping[bytes, Method]) -> None:
    """Wrap the handler of each method in ADMIN_METHODS with a check for the root role."""
    for path in ADMIN_METHODS:
        method = router[path]
        assert method.message is not None
        method.message = partial(_check_then_handle, backend, method.message)


def _check_then_handle(
    backend: Backend, handler: Callable[[Call, bytes], None], call: Call, data: bytes
) -> None:
    as_root(backend, call, partial(handler, call, data))
