"""`/debug/vars`: what etcd publishes by Go's expvar, but for the memory of a Go runtime."""

from __future__ import annotations

import resource
from typing import Any

from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.state import state


def expvars(view: MemberView) -> dict[str, Any]:
    """Return the variables. Waits for the raft node. Raises ObserveError if it does not answer."""
    status = state(view, "raft-node")["state"].get("status")
    if status is None:  # frozen, dead, or only starting
        raise ObserveError("the raft node does not answer")
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return {
        "cmdline": view.info.get("cmdline", []),  # root has removed the secrets
        "file_descriptor_limit": descriptors,
        "raft.status": status,
    }
