"""Methods for root alone: asked by the API, as in etcd, and not when they are carried out."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from trouped.api.backend import Backend
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call, Method

FOR_ROOT: Final = (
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


def as_root(backend: Backend, call: Call, go_on: Callable[[], None]) -> None:
    """Go on if the caller may do everything, or nobody is asked."""

    def serve(view: Any, call: Call) -> None:
        backend.guard.check_root(call, view)
        backend.soon(guarded(call, go_on))  # which may need a view itself

    backend.read(call, serve, serializable=True)


def guard_methods(backend: Backend, router: Mapping[bytes, Method]) -> None:
    """Have the methods of FOR_ROOT ask first."""
    for path in FOR_ROOT:
        method = router[path]
        assert method.message is not None
        method.message = partial(_ask_first, backend, method.message)


def _ask_first(
    backend: Backend, handler: Callable[[Call, bytes], None], call: Call, data: bytes
) -> None:
    as_root(backend, call, partial(handler, call, data))
