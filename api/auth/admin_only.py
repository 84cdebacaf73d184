"""Restricts administrative gRPC methods to users that have etcd's root role.

As in etcd, the role is checked once, when the request arrives. The state machine does not check it
again when it applies the request. A member that is behind would therefore let a client change the
whole cluster with a role that it has lost, so such changes are checked on a linearizable view.
The other methods must work without a quorum, and are checked against the member's own database.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from trouped.api.backend import Backend, View
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call, Method

COMPACT: Final = b"/etcdserverpb.KV/Compact"
ADMIN_METHODS: Final = (
    COMPACT,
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


def as_root(
    backend: Backend, call: Call, proceed: Callable[[], None], *, serializable: bool = True
) -> None:
    """Call `proceed` if the caller has the root role or authentication is disabled."""

    def serve(view: View, call: Call) -> None:
        backend.guard.check_root(call, view)
        backend.soon(guarded(call, proceed))  # deferred: it may open a read view itself

    backend.read(call, serve, serializable=serializable)


def restrict_admin_methods(backend: Backend, router: Mapping[bytes, Method]) -> None:
    """Wrap the handler of each method in ADMIN_METHODS with a check for the root role.

    Membership changes and downgrades are checked a second time, in their own linearizable read.
    """
    for path in ADMIN_METHODS:
        method = router[path]
        assert method.message is not None
        method.message = partial(_check_then_handle, backend, method.message, path != COMPACT)


def _check_then_handle(
    backend: Backend,
    handler: Callable[[Call, bytes], None],
    serializable: bool,
    call: Call,
    data: bytes,
) -> None:
    as_root(backend, call, partial(handler, call, data), serializable=serializable)
