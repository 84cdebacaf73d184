"""`/debug/vars`: the variables that etcd publishes with Go's expvar, except Go's memory stats."""

from __future__ import annotations

import resource
from typing import Any

from trouped.observe.member_view import MemberView, ObserveError
from trouped.observe.state import state


def expvars(view: MemberView) -> dict[str, Any]:
    """Return the content of `/debug/vars`.

    Blocks while it asks the raft node for its status, and raises ObserveError if there is no
    response.
    """
    status = state(view, "raft-node")["state"].get("status")
    if status is None:  # frozen, dead or still starting
        raise ObserveError("the raft node does not answer")
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return {
        "cmdline": view.info.get("cmdline", []),  # the supervisor has redacted the secrets
        "file_descriptor_limit": descriptors,
        "raft.status": status,
    }
